"""The AWS CLI, rclone and restic, configured as docs/s3.md says."""

from __future__ import annotations

import json
import os
import random
import shutil
from functools import partial

from tests.cluster.gateways.s3_clients.endpoint import MIB, Endpoint, make_tree, read_tree


def test_the_aws_cli(endpoint: Endpoint) -> None:
    trust = ["--ca-bundle", endpoint.ca] if endpoint.ca else []
    aws = partial(endpoint.run, "aws", "--endpoint-url", endpoint.url, *trust, "s3")
    files, bucket = make_tree(endpoint.home / "tree"), f"s3://{endpoint.bucket}-new"
    aws("mb", bucket)
    aws("sync", "tree", f"{bucket}/tree")
    for name in files:  # S3 reports whole seconds, so a file of the last second could count as newer than its object
        os.utime(endpoint.home / "tree" / name, (1e9, 1e9))
    assert aws("sync", "--delete", "--page-size", "3", "tree", f"{bucket}/tree") == ""  # it relies on the keys' order
    aws("mv", "--recursive", f"{bucket}/tree", f"{bucket}/moved")
    assert aws("ls", bucket).split() == ["PRE", "moved/"]
    aws("cp", "--recursive", f"{bucket}/moved", "back")
    assert read_tree(endpoint.home / "back") == files
    aws("rb", "--force", bucket)
    assert not endpoint.dfs.exists(f"/buckets/{endpoint.bucket}-new")


def test_rclone(endpoint: Endpoint) -> None:
    rclone = partial(endpoint.run, "rclone", "--retries=1", "--low-level-retries=1", "--s3-upload-cutoff=6M")
    tree, remote = endpoint.home / "tree", f"dfs:{endpoint.bucket}/tree"
    rclone("config", "create", "dfs", "s3", "provider=Other", f"endpoint={endpoint.url}", "env_auth=true")
    files = make_tree(tree)
    rclone("sync", tree, remote)
    rclone("check", "--s3-list-chunk=4", tree, remote)

    shutil.rmtree(tree / "many")
    (tree / "a.txt").write_bytes(b"changed")
    os.utime(tree / "a/x", (1e9, 1e9))  # rclone updates the time by copying the object onto itself
    rclone("sync", tree, remote)
    assert endpoint.names("tree") == ["a", "a-b", "a.txt", "empty", "odd"]
    assert endpoint.stored("tree/a/x") == files["a/x"]
    assert json.loads(rclone("lsjson", f"{remote}/a/x"))[0]["ModTime"].startswith("2001-09-09")

    (tree / "plain").write_bytes(b"its ETag is no MD5")
    endpoint.dfs.tee(f"/buckets/{endpoint.bucket}/tree/plain", b"its ETag is no MD5")
    rclone("check", "--fast-list", tree, remote)
    rclone("move", remote, f"dfs:{endpoint.bucket}/moved")
    assert endpoint.names() == ["moved"]
    rclone("copy", f"dfs:{endpoint.bucket}/moved", "back")
    assert read_tree(endpoint.home / "back") == read_tree(tree)
    rclone("purge", f"dfs:{endpoint.bucket}")
    assert not endpoint.dfs.exists(f"/buckets/{endpoint.bucket}")


def test_restic(endpoint: Endpoint) -> None:
    """Over HTTP, restic signs each chunk of a body."""
    repository = f"s3:{endpoint.url}/{endpoint.bucket}/repo"
    restic = partial(endpoint.run, "restic", "--no-cache", "-r", repository, RESTIC_PASSWORD="password")
    tree = endpoint.home / "tree"
    make_tree(tree)
    restic("init")
    restic("backup", "tree")
    packs = set(restic("list", "packs").split())
    (tree / "a/deep/er/large").write_bytes(random.randbytes(MIB))
    restic("backup", "tree")
    restic("forget", "--keep-last=1", "--prune")
    assert packs - set(restic("list", "packs").split())
    assert "no errors were found" in restic("check", "--read-data")
    restic("restore", "latest", "--target", "back")
    assert read_tree(endpoint.home / "back/tree") == read_tree(tree)
    assert len(endpoint.names("repo/snapshots")) == 1
