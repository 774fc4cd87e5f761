"""S3 and a mount on one tree: each sees what the other has completed, and conditional writes exclude each other."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from hashlib import md5
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from dfs import HttpNameNode
from tests.cluster.harness.real_cluster import Cluster
from tests.cluster.harness.s3_gateway import Bucket, error_of, running_gateway
from tests.interleaving import chance
from tests.mount.real_mount import Mount

KEYS = ["a.txt", "a/x", "a/y", "a/b/c", "a-b/é", "z"]


@pytest.fixture(scope="module")
def pair(cluster: Cluster) -> Iterator[list[Bucket]]:
    """One bucket through two gateways."""
    with running_gateway(cluster) as one, running_gateway(cluster, "s3b") as two, HttpNameNode(cluster.url) as dfs:
        first = Bucket.create(one, dfs.create_s3_key())
        yield [first, Bucket(two, first.key, first.name)]
        assert one.troubles() + two.troubles() == []


def test_each_sees_what_the_other_completed(pair: list[Bucket], mount: Mount) -> None:
    random, top = chance(), mount.path / pair[0].path[1:]
    model: dict[str, bytes] = {}
    contents: dict[str, bytes] = {}
    """By ETag: none may ever stand for two contents."""

    def path_for(key: str) -> Path:
        (top / key).parent.mkdir(parents=True, exist_ok=True)
        return top / key

    for step in range(250):
        s3, (key, source) = random.choice(pair), random.sample(KEYS, 2)
        data = random.randbytes(random.choice([0, 9, 9, 5000, 300_000]))
        action = random.choice(["put", "parts", "copy", "delete", "write", "append", "patch", "rename", "unlink"])
        if action == "put":
            s3.put(key, data)
        elif action == "parts":
            upload = s3.begin(key)
            random.choice(pair).complete(upload, [s3.part(upload, 1, data)])
        elif action == "write":
            path_for(key).write_bytes(data)
        elif action == "append":
            with path_for(key).open("ab") as file:
                file.write(data)
            data = model.get(key, b"") + data
        elif source not in model:
            assert error_of(s3.get_object, Key=source) == (404, "NoSuchKey")
            continue
        elif action == "copy":
            s3.copy_object(Key=key, CopySource=f"{s3.name}/{source}")
            data = model[source]
        elif action == "rename":
            (top / source).rename(path_for(key))
            data = model.pop(source)
        elif action == "patch":  # in place, and with the old modification time
            key, before = source, (top / source).stat()
            with (top / key).open("r+b") as file:
                file.write(data[:4])
            os.utime(top / key, ns=(before.st_atime_ns, before.st_mtime_ns))
            data = data[:4] + model[key][len(data[:4]) :]
        else:
            s3.delete_object(Key=source) if action == "delete" else (top / source).unlink()
            key, _ = "", model.pop(source)
        model |= {key: data} if key else {}

        where, s3 = (step, action, key, source), random.choice(pair)
        if random.random() < 0.5:
            on_mount = {str(one.relative_to(top)): one.read_bytes() for one in top.rglob("*") if one.is_file()}
            assert on_mount == model, where
        if key and random.random() < 0.5:
            assert s3.get(key) == data, where
        if random.random() < 0.5:
            listed = [one for one in s3.list_objects_v2().get("Contents", ()) if one["Key"][-1] != "/"]
            assert [(one["Key"], one["Size"]) for one in listed] == [(k, len(model[k])) for k in sorted(model)], where
            for one in listed:
                etag, content = one["ETag"].strip('"'), model[one["Key"]]
                assert contents.setdefault(etag, content) == content, where
                assert "-" in etag or etag == md5(content).hexdigest(), where


def test_one_of_two_gateways_and_a_mount_creates_a_name(pair: list[Bucket], mount: Mount) -> None:
    top = mount.path / pair[0].path[1:]

    def create(key: str, writer: int) -> bool:
        with suppress(FileExistsError):
            if writer == len(pair):
                with (top / key).open("xb") as file:
                    return bool(file.write(b"%d" % writer))
            status = pair[writer].raw("PUT", key, b"%d" % writer, If_None_Match="*").status
            assert status in (200, 412)
            return status == 200
        return False

    with ThreadPoolExecutor(3) as pool:
        for number in range(30):
            (top / f"race{number}").mkdir()  # the mount holds an exclusive lease for a directory that it has just made
            key = f"race{number}/key"
            won = list(pool.map(create, [key] * 3, range(3)))
            assert sum(won) == 1
            assert pair[0].get(key) == (top / key).read_bytes() == b"%d" % won.index(True)
            (top / key).unlink()


def test_compare_and_swap_loses_no_update(pair: list[Bucket]) -> None:
    pair[0].put("counter/value", b"0")

    def count(s3: Bucket) -> None:
        for _ in range(15):
            while not swap(s3):
                pass

    def swap(s3: Bucket) -> bool:
        found = s3.get_object(Key="counter/value")
        try:
            s3.put("counter/value", b"%d" % (int(found["Body"].read()) + 1), IfMatch=found["ETag"])
        except ClientError as error:
            if error.response["Error"]["Code"] != "PreconditionFailed":
                raise
            return False
        return True

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(count, pair * 2))
    assert pair[1].get("counter/value") == b"60"
    pair[0].delete_object(Key="counter/value")


def test_shell_commands_make_versions(pair: list[Bucket], mount: Mount) -> None:
    s3 = Bucket.create(pair[0].gateway, pair[0].key)
    s3.put_bucket_versioning(VersioningConfiguration={"Status": "Enabled"})
    first = s3.put("d/k", b"s3\n")["VersionId"]
    script = "echo more >> d/k; echo new > d/k; sed -i s/new/edited/ d/k; mv d e; ! ln e/k link; rm -r e"
    subprocess.run(["sh", "-ec", script], cwd=mount.path / s3.path[1:], check=True, capture_output=True)

    def contents(key: str) -> list[bytes]:
        return [s3.get(key, VersionId=one["VersionId"]) for one in s3.list_object_versions(Prefix=key)["Versions"]]

    assert (s3.listed(), s3.get("d/k", VersionId=first)) == ([], b"s3\n")
    assert contents("d/k") == [b"edited\n", b"new\n", b"s3\nmore\n", b"s3\n"]
    assert contents("e/k") == [b"edited\n"]
