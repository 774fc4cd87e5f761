"""The namenode's store is damaged: it is found before anything of it is served or shipped, and restored."""

from __future__ import annotations

import http.client
import os
import random
import shutil
import time
from contextlib import suppress
from pathlib import Path
from urllib.parse import urlsplit

import pytest
import requests

from dfslib.namenode.store.marker import Marker, write_marker
from dfslib.runtime.system import DISK
from http_client import HttpNameNode
from tests.cluster.harness.plain_http import call, read_file
from tests.cluster.harness.real_cluster import Cluster, MakeCluster, wait_until
from tests.cluster.harness.store_harms import (
    PAGE,
    Harm,
    change_names,
    empty,
    go_back_one_commit,
    zero_the_last_half,
    zero_the_metas,
)
from tests.cluster.metadata.test_restore import metadata, put, wait_copied, wait_open
from tests.deadline import DEADLINE_S

FILES = {f"/d{number % 5}/f{number}": b"content of %d " % number * (number + 1) for number in range(40)}


def harm_store(cluster: Cluster, harm: Harm) -> bytes:
    """What it is then."""
    path = cluster.folder / "namenode" / "data.mdb"
    data = bytearray(path.read_bytes())
    harm(data)
    path.write_bytes(data)
    return bytes(data)


def copies(cluster: Cluster) -> dict[Path, bytes]:
    found = {}
    for server in cluster.datanodes:
        for path in Path(server.env["DFS_FS_ROOT"]).glob("metadata/*"):
            found[path] = path.read_bytes()
    return found


def aside(cluster: Cluster) -> list[Path]:
    return sorted((cluster.folder / "namenode").glob("damaged-*"))


def require_everything(cluster: Cluster, files: dict[str, bytes]) -> None:
    wrong = {}
    for path, data in files.items():
        answer = read_file(cluster.url, f"/fs{path}")
        if (answer.status, answer.body) != (200, data):
            wrong[path] = answer.status
    assert wrong == {}


def harm_name(harm: Harm) -> str:
    return harm.__qualname__.split(".")[0]


@pytest.mark.parametrize("harm", [zero_the_last_half, go_back_one_commit], ids=harm_name)
def test_damaged_while_it_was_down(make_cluster: MakeCluster, harm: Harm) -> None:
    """One ends whoever reads it, the other can be read: more in tests/simulation/metadata/test_damaged_stores.py."""
    cluster = make_cluster(2, DFS_CHECKPOINT_EVERY="1")
    for path, data in FILES.items():
        put(cluster, path, data)
    wait_copied(cluster)
    assert cluster.namenode.stop() == 0  # after a kill, the log may make up for the lost commit
    before = copies(cluster)
    damaged = harm_store(cluster, harm)
    cluster.namenode.start()  # DFS_NEW_CLUSTER is set, as it well may be: this was a cluster
    wait_open(cluster)
    require_everything(cluster, FILES)
    assert [path.name for path in aside(cluster)] != []
    assert (aside(cluster)[0] / "data.mdb").read_bytes() == damaged
    assert "moved to damaged-" in metadata(cluster).damage
    after = copies(cluster)
    lost = [path.name for path, data in before.items() if after.get(path) != data]
    assert [name for name in lost if name.startswith("checkpoint")] == []
    put(cluster, "/after", b"after")
    wait_copied(cluster)
    for _ in range(2):
        assert cluster.namenode.stop() == 0
        cluster.namenode.start()
        wait_open(cluster)
        require_everything(cluster, FILES | {"/after": b"after"})
    assert len(aside(cluster)) == 1
    cluster.wait_healthy()


def test_without_a_copy_it_waits_and_says_so(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(0)
    wait_until(lambda: cluster.alive() == 0 and metadata(cluster).state == "open", "a new cluster is begun")
    cluster.namenode.kill()
    harm_store(cluster, empty)
    for _ in range(2):
        cluster.namenode.start()
        wait_until(lambda: cluster.alive() == 0, "the namenode answers")
        found = metadata(cluster)
        assert (found.state, "moved to" in found.damage) == ("waiting", True)
        answer = call(cluster.url, "GET", "/healthz")
        assert (answer.status, answer.error) == (503, "EUNAVAILABLE")
        cluster.namenode.kill()
    assert len(aside(cluster)) == 1


def test_the_store_of_another_cluster(make_cluster: MakeCluster) -> None:
    cluster, other = make_cluster(1, DFS_CHECKPOINT_EVERY="1"), make_cluster(1)
    put(cluster, "/mine", b"mine")
    put(other, "/other", b"other")
    wait_copied(cluster)
    assert cluster.namenode.stop() == 0
    assert other.namenode.stop() == 0
    shutil.copy(other.folder / "namenode" / "data.mdb", cluster.folder / "namenode" / "data.mdb")
    cluster.namenode.start()
    wait_open(cluster)
    require_everything(cluster, {"/mine": b"mine"})
    assert call(cluster.url, "GET", "/fs/other").status == 404


@pytest.mark.parametrize("size", [0, 4096, 8192])
def test_an_interrupted_first_start(make_cluster: MakeCluster, size: int) -> None:
    """A namenode that was killed before anything was acknowledged does not wait for copies that nobody has."""
    cluster = make_cluster(0)
    folder = cluster.folder / "namenode"
    cluster.namenode.kill()
    shutil.rmtree(folder)
    folder.mkdir()
    write_marker(folder, Marker(), DISK)
    (folder / "data.mdb").write_bytes(bytes(size))
    cluster.namenode.start()
    wait_until(lambda: cluster.alive() == 0 and metadata(cluster).state == "open", "a new cluster is begun")


def test_killed_again_and_again_while_a_damaged_store_is_restored(make_cluster: MakeCluster) -> None:
    seed = random.randrange(1 << 32)
    print(f"seed {seed}")
    chance = random.Random(seed)
    cluster = make_cluster(2, DFS_CHECKPOINT_EVERY="1")
    for path, data in FILES.items():
        put(cluster, path, data)
    wait_copied(cluster)
    cluster.namenode.kill()
    harm_store(cluster, zero_the_metas)
    for _ in range(4):
        cluster.namenode.start()
        wait_until(lambda: aside(cluster) or cluster.alive() == 2, "it is set aside", pause_s=0.001)
        try:
            wait_until(lambda: False, "some moment later", chance.uniform(0, 0.5))
        except AssertionError:
            cluster.namenode.kill()
    cluster.namenode.start()
    wait_open(cluster)
    require_everything(cluster, FILES)
    cluster.wait_healthy()


def zero_the_pages(data: bytearray) -> None:
    data[2 * PAGE :] = bytes(len(data) - 2 * PAGE)


@pytest.mark.parametrize(("harm", "by_the_disk"), [(change_names, True), (zero_the_pages, False)])
def test_written_into_while_it_runs(make_cluster: MakeCluster, harm: Harm, by_the_disk: bool) -> None:
    """Nobody is told that a file is missing. Until all is restored the namenode is not there for now."""
    cluster = make_cluster(2, DFS_CHECKPOINT_EVERY="1")
    for path, data in FILES.items():
        put(cluster, path, data)
    wait_copied(cluster)
    put(cluster, "/last", b"last")
    store = cluster.folder / "namenode" / "data.mdb"
    # what others write during a commit is noticed by the next check
    wait_until(lambda: time.time() - store.stat().st_mtime > 2, "nothing is being committed")
    changed = bytearray(store.read_bytes())
    harm(changed)
    before = store.stat()
    with store.open("r+b") as file:
        file.write(changed)
    if by_the_disk:  # then only checksums tell
        os.utime(store, ns=(before.st_atime_ns, before.st_mtime_ns))
    statuses = []
    while not aside(cluster):
        try:
            statuses.append(requests.get(f"{cluster.url}fs/d0/f0", timeout=60, allow_redirects=False).status_code)
        except requests.ConnectionError:
            continue  # it starts again
    assert set(statuses) <= {503}
    wait_open(cluster)
    require_everything(cluster, FILES | {"/last": b"last"})
    assert len(aside(cluster)) == 1


def test_touched_while_it_runs(make_cluster: MakeCluster) -> None:
    """It is checked once, and stays: nothing was changed."""
    cluster = make_cluster(2)
    put(cluster, "/file", b"content")
    client = HttpNameNode(cluster.url)  # waits for a namenode that starts again
    for _ in range(2):
        (cluster.folder / "namenode" / "data.mdb").touch()
        assert client.cat("/file") == b"content"
    assert aside(cluster) == []


@pytest.mark.parametrize("how", ["the folder is moved", "the store is replaced"])
def test_taken_away_while_it_runs(make_cluster: MakeCluster, how: str) -> None:
    """Nothing is acknowledged into files that no start finds."""
    cluster = make_cluster(2, DFS_CHECKPOINT_EVERY="1")
    folder, other = cluster.folder / "namenode", cluster.folder / "other"
    put(cluster, "/file", b"content")
    wait_copied(cluster)
    if how == "the folder is moved":
        folder.rename(other)
    else:
        other.touch()
        other.rename(folder / "data.mdb")
    with suppress(requests.ConnectionError):  # a commit of its own has come first
        assert not requests.post(f"{cluster.url}fs/late?op=mkdir", timeout=DEADLINE_S).ok
    wait_until(lambda: not cluster.namenode.running(), "it ends")
    said = cluster.namenode.log.read_text()
    assert "data.mdb was deleted, moved or replaced" in said.splitlines()[-1]
    assert "Traceback" not in said
    del cluster.namenode.env["DFS_NEW_CLUSTER"]
    cluster.namenode.start()
    wait_open(cluster)
    require_everything(cluster, {"/file": b"content"})


def test_cut_off_while_it_runs(make_cluster: MakeCluster) -> None:
    """By a failing disk, which changes no time: the next page that is not there ends the process; the start after that
    finds out, and does not end as well."""
    cluster = make_cluster(2, DFS_CHECKPOINT_EVERY="1")
    for path, data in FILES.items():
        put(cluster, path, data)
    wait_copied(cluster)
    store = cluster.folder / "namenode" / "data.mdb"
    cluster.namenode.pause()
    written_ns = store.stat().st_mtime_ns
    os.truncate(store, 2 * PAGE)
    os.utime(store, ns=(written_ns, written_ns))
    cluster.namenode.resume()
    for path in FILES:
        try:
            requests.get(f"{cluster.url}fs{path}", timeout=10, allow_redirects=False)
        except requests.RequestException:
            break
    wait_until(lambda: not cluster.namenode.running(), "SIGBUS ends it")
    cluster.namenode.start()
    wait_open(cluster)
    require_everything(cluster, FILES)
    assert "Bus error" in (cluster.folder / "namenode" / "crash-last.txt").read_text()
    assert "Bus error" in cluster.namenode.log.read_text()
    assert len(aside(cluster)) == 1
    put(cluster, "/after", b"after")
    wait_copied(cluster)


def test_an_older_store_is_put_over_the_one_that_is_open(make_cluster: MakeCluster) -> None:
    """The namenode restarts and loses nothing. It does not wait for an upload that can no longer succeed."""
    cluster = make_cluster(2, DFS_CHECKPOINT_EVERY="1")
    cluster.namenode.stop()
    cluster.namenode.env["DFS_STOP_TIMEOUT"] = "3600"
    cluster.namenode.start()
    cluster.wait_alive()
    store = cluster.folder / "namenode" / "data.mdb"
    put(cluster, "/old", b"old")
    older = store.read_bytes()
    for path, data in FILES.items():
        put(cluster, path, data)
    wait_copied(cluster)
    with store.open("r+b") as file:
        file.write(older)
    slow = http.client.HTTPConnection(urlsplit(cluster.url).netloc, timeout=DEADLINE_S)
    slow.putrequest("PUT", "/fs/slow")
    slow.putheader("Content-Length", "1000000")
    slow.endheaders(b"begin")
    try:
        answer = call(cluster.url, "PUT", "/fs/late", b"late")
    except ConnectionError:  # the namenode has found it by something else, and begins anew
        pass
    else:
        assert (answer.status, answer.error) == (503, "EUNAVAILABLE")
    # The log repairs the store if it still has the missing commits. Otherwise the store is quarantined and restored.
    outcomes = ("the metadata passed its check", "metadata restored")
    wait_until(lambda: any(line in cluster.namenode.log.read_text() for line in outcomes), "it has recovered")
    wait_open(cluster)
    slow.close()
    require_everything(cluster, FILES | {"/old": b"old"})
    assert call(cluster.url, "GET", "/fs/late").status == 404
    cluster.namenode.kill()
