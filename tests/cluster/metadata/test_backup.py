"""A backup of the metadata, by real servers and the command line: made, and given to an empty namenode."""

from __future__ import annotations

import asyncio
import errno
import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from dfslib.client.async_namenode import AsyncNameNode
from dfslib.client.namenode import HttpNameNode
from dfslib.namenode.recovery.restore.from_backup import examine
from dfslib.namenode.store.checkpoint_format import Encoder, Header, read_header, read_records
from dfslib.tree import keys
from dfslib.wire import session as wire
from tests.children import child
from tests.cluster.api.test_sessions import Client, file
from tests.cluster.harness.real_cluster import AT_ONCE, ROOT, Cluster, MakeCluster, wait_until
from tests.cluster.harness.s3_gateway import Bucket, error_of, running_gateway
from tests.cluster.metadata.test_restore import detail, lose_namenode, metadata, wait_copied
from tests.deadline import DEADLINE_S

DFS = [sys.executable, str(ROOT / "dfs.py")]


def run(cluster: Cluster, *arguments: str | Path) -> subprocess.CompletedProcess[bytes]:
    command = [*DFS, "--url", cluster.url, *map(str, arguments)]
    return subprocess.run(command, capture_output=True, check=False, stdin=subprocess.DEVNULL, timeout=DEADLINE_S)


def done(cluster: Cluster, *arguments: str | Path) -> str:
    result = run(cluster, *arguments)
    assert result.returncode == 0, result
    return result.stdout.decode()


def refused(cluster: Cluster, *arguments: str | Path) -> str:
    """Why, in one line."""
    result = run(cluster, *arguments)
    assert (result.returncode, result.stderr.count(b"\n")) == (1, 1), result
    return result.stderr.decode()


def tree(dfs: HttpNameNode, path: str = "/") -> dict[str, object]:
    """All that a file has, by its path; but for /lost+found."""
    found: dict[str, object] = {}
    for entry in dfs.ls(path):
        if entry.path == "/lost+found":
            continue
        info = dfs.lstat(entry.path)
        content = dfs.read_bytes(entry.path) if info.is_file else info.target
        found[str(entry.path)] = (info, content, dfs.listxattr(entry.path) if info.is_file else None)
        if info.is_dir:
            found |= tree(dfs, str(entry.path))
    return found


def start_empty(cluster: Cluster) -> None:
    cluster.namenode.start()
    wait_until(lambda: cluster.alive() == 0, "the namenode answers")


def lose_all_metadata(cluster: Cluster) -> None:
    """Also the copies on the datanodes, whose blocks are there still."""
    lose_namenode(cluster)
    for number, datanode in enumerate(cluster.datanodes, 1):
        datanode.kill()
        shutil.rmtree(cluster.folder / f"data{number}" / "metadata")


def has_deferred_bytes(backup: Path) -> bool:
    with backup.open("rb") as content:
        read_header(content)
        return any(key.startswith(keys.DEFERRED) for frame in read_records(content) for key, _ in frame)


@pytest.mark.slow
def test_a_restore_keeps_noncurrent_versions_and_their_locks(make_cluster: MakeCluster, tmp_path: Path) -> None:
    cluster = make_cluster(1)
    dfs = HttpNameNode(cluster.url)
    key, contents = dfs.create_s3_key(), [os.urandom(2 << 20), b"small"]
    done(cluster, "s3", "bucket", "create", "kept", "--compliance", "1d")
    with running_gateway(cluster) as gateway:
        bucket = Bucket(gateway, key, "kept")
        ids = [bucket.put("dir/key", data)["VersionId"] for data in contents]
        marker = bucket.delete_object(Key="dir/key")["VersionId"]
    done(cluster, "backup", backup := tmp_path / "backup")
    lose_all_metadata(cluster)
    start_empty(cluster)
    cluster.datanodes[0].start()
    wait_until(lambda: re.search("datanode of cluster|no complete copy", detail(cluster)), "the datanode has come")
    done(cluster, "restore", backup, "--yes")
    cluster.wait_alive(1)
    with running_gateway(cluster, "after") as gateway:
        bucket = Bucket(gateway, key, "kept")
        assert [bucket.get("dir/key", VersionId=one) for one in ids] == contents
        assert [one["VersionId"] for one in bucket.list_object_versions()["DeleteMarkers"]] == [marker]
        assert error_of(bucket.delete_object, Key="dir/key", VersionId=ids[0]) == (403, "AccessDenied")
    assert dfs.fsck().problems == ()


def test_all_metadata_is_lost_and_the_blocks_are_there(make_cluster: MakeCluster, tmp_path: Path) -> None:
    cluster = make_cluster(2, DFS_CHECKPOINT_EVERY="1")
    dfs = HttpNameNode(cluster.url)
    dfs.makedirs("/a/b")
    dfs.mkdir("/empty", mode=0o700)
    dfs.write_bytes("/a/big", os.urandom(3 << 20))
    dfs.write_bytes("/a/b/small", b"small")
    dfs.write_bytes("/a/b/none", b"")
    dfs.ln("/a/big", "/a/b/same")
    dfs.symlink("../big", "/a/b/link")
    dfs.cp("/a/big", "/copy")
    dfs.truncate("/copy", 100 << 20)
    dfs.chmod("/copy", 0o640)
    dfs.chown("/copy", 1000, 1001)
    dfs.setxattr("/copy", "user.colour", b"green")
    dfs.write_bytes("/ümläut \n", b"name")
    dfs.set_quota("/team", 4 << 20, parents=True)
    dfs.write_bytes("/team/old", old := os.urandom(2 << 20))
    dfs.create_snapshot("/team", "s")
    dfs.write_bytes("/team/old", b"new")
    wanted = tree(dfs)
    backup = tmp_path / "backup"
    written = 0

    async def write_and_back_up() -> None:
        """Until the last bytes before a backup are on no datanode yet."""
        nonlocal written
        client = Client(cluster.url)
        await client.connect()
        ino = (await client.attributes(file(b"log", open=True))).attr.ino
        while True:
            await client.attributes(wire.Write(ino, [wire.Piece(0, b"line\n")], append=True))
            written += 1
            making = asyncio.create_task(asyncio.to_thread(done, cluster, "backup", "-f", backup))
            before = written
            while not making.done():
                await client.attributes(wire.Write(ino, [wire.Piece(0, b"line\n")], append=True))
                written += 1
            await making
            if has_deferred_bytes(backup):
                break
        written = before
        await client.close()

    asyncio.run(write_and_back_up())
    dfs.write_text("/later", "of which a datanode remembers that it was brought more")
    wait_copied(cluster)
    lose_all_metadata(cluster)
    start_empty(cluster)
    for datanode in cluster.datanodes:
        datanode.start()
    wait_until(lambda: "datanodes of cluster" in detail(cluster), "the datanodes have come")
    told = done(cluster, "restore", backup, "--yes")
    assert "have not archived them" in told
    assert "0 datanodes alive" not in told
    assert "restored to" in told
    cluster.wait_alive(2)
    log = dfs.read_bytes("/log")
    assert len(log) >= written * 5
    assert log == b"line\n" * (len(log) // 5)
    found = tree(dfs)
    del found["/log"]
    assert found == wanted
    assert dfs.read_bytes("/team/.snapshots/s/old") == old
    assert [(one.path, one.max_bytes) for one in dfs.projects()] == [("/team", 4 << 20)]
    state = metadata(cluster)
    assert state.held
    wait_until(lambda: dfs.fsck().healthy, "every block has its copies")
    dfs.write_text("/after", "after")
    assert dfs.stat("/after").ino > 1_000_000


def test_datanodes_have_newer_copies(make_cluster: MakeCluster, cluster: Cluster, tmp_path: Path) -> None:
    """The second datanode is away first: else the namenode would take the copies by itself."""
    ours = make_cluster(2, DFS_CHECKPOINT_EVERY="1", **AT_ONCE)  # blocks at once: they are looked for
    dfs = HttpNameNode(ours.url)
    dfs.write_text("/file", "before")
    backup, foreign = tmp_path / "backup", tmp_path / "foreign"
    done(ours, "backup", backup)
    done(cluster, "backup", foreign)
    dfs.write_text("/file", "after")
    dfs.write_text("/new", "new")
    wait_copied(ours)
    lose_namenode(ours)
    ours.datanodes[1].kill()
    start_empty(ours)
    wait_until(lambda: "lists 2 datanodes" in detail(ours), "one has come")
    assert "the connected datanodes to cluster" in refused(ours, "restore", foreign, "--yes")
    with pytest.raises(OSError, match="archive reaches commit") as error:
        dfs.restore(file=backup)
    assert error.value.errno == errno.EINVAL
    assert run(ours, "restore", backup).returncode == 2, "needs confirmation"
    assert metadata(ours).state == "waiting"
    assert "`dfs restore` without a file restores it" in done(ours, "restore", backup, "--yes")
    assert dfs.read_text("/file") == "before"
    ours.datanodes[1].start()
    ours.wait_alive(2)
    wait_until(lambda: dfs.exists("/lost+found/new") and dfs.exists("/lost+found/file"), "what is newer is found")
    assert (dfs.read_text("/lost+found/new"), dfs.read_text("/lost+found/file")) == ("new", "after")
    assert "move the namenode's folder away" in refused(ours, "restore", backup, "--yes")
    dfs.release()
    ours.namenode.stop()
    ours.namenode.start()
    ours.wait_alive(2)
    assert dfs.read_text("/file") == "before", "it is the newest one now"


def changed(position: float) -> Callable[[bytes], bytes]:
    """A bit of another value, at a part of the length."""

    def change(data: bytes) -> bytes:
        at = min(int(len(data) * position), len(data) - 1)
        return data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :]

    return change


def of_a_newer_format(data: bytes) -> bytes:
    encoder = Encoder()
    return encoder.header(Header("checkpoint", "c", 0, 0, 1, 1, 99)) + encoder.end()


def without_a_cluster(data: bytes) -> bytes:
    encoder = Encoder()
    return encoder.header(Header("checkpoint", "c", 0, 0, 1, 1)) + encoder.records([(b"key", b"value")]) + encoder.end()


HARMS: dict[str, tuple[Callable[[bytes], bytes], str]] = {
    **{f"changed at {part}": (changed(part), "damaged") for part in (0, 0.01, 0.3, 0.6, 0.9, 1)},
    "cut off": (lambda data: data[:-1], "truncated"),
    "half": (lambda data: data[: len(data) // 2], "truncated"),
    "empty": (lambda _: b"", "not a backup"),
    "longer": (lambda data: data + b"\0", "after its last frame"),
    "something else": (lambda _: bytes(5 << 20), "not a backup"),
    "of a later version": (of_a_newer_format, "format 99"),
    "without a cluster": (without_a_cluster, "has no cluster record"),
}


def test_a_file_that_is_not_right_changes_nothing(make_cluster: MakeCluster, cluster: Cluster, tmp_path: Path) -> None:
    HttpNameNode(cluster.url).write_text("/kept", "kept")
    backup, bad = tmp_path / "backup", tmp_path / "bad"
    done(cluster, "backup", backup)
    empty = make_cluster(0, DFS_NEW_CLUSTER="false")
    dfs = HttpNameNode(empty.url)
    for name, (harm, reason) in HARMS.items():
        bad.write_bytes(harm(backup.read_bytes()))
        for call in (dfs.check_backup, lambda path: dfs.restore(file=path, older=True)):
            with pytest.raises(OSError, match=reason) as error:
                call(bad)
            assert error.value.errno == errno.EINVAL, name
        assert "no datanode has connected yet" in detail(empty), name
    assert list((empty.folder / "namenode" / "backups").iterdir()) == []
    assert "has no cluster record" in refused(empty, "restore", bad, "--yes")
    dfs.restore(file=backup)
    assert (metadata(empty).state, dfs.exists("/kept")) == ("open", True)


def test_where_a_backup_goes(cluster: Cluster, tmp_path: Path) -> None:
    target = tmp_path / "backup"
    told = done(cluster, "backup", target, "--json")
    assert HttpNameNode(cluster.url).status().cluster_id in told
    assert target.stat().st_mode & 0o777 == 0o600
    before = target.read_bytes()
    assert "File exists" in refused(cluster, "backup", target)
    assert "Is a directory" in refused(cluster, "backup", "-f", tmp_path)
    assert "No such file" in refused(cluster, "backup", tmp_path / "missing" / "backup")
    assert target.read_bytes() == before
    HttpNameNode(cluster.url).write_text("/another", "commit")
    assert "as of" in done(cluster, "backup", "--force", target)
    assert target.read_bytes() != before
    assert list(tmp_path.iterdir()) == [target]
    piped = run(cluster, "backup", "-")
    assert (piped.returncode, piped.stderr) == (0, b"")
    (tmp_path / "piped").write_bytes(piped.stdout)
    assert examine(tmp_path / "piped").header.cluster_id in told
    assert run(cluster, "backup", "-", "--json").returncode == 2
    (tmp_path / "piped").write_bytes(run(cluster, "backup", "/dev/stdout").stdout)
    examine(tmp_path / "piped")


def test_several_at_once_and_by_an_event_loop(cluster: Cluster, tmp_path: Path) -> None:
    async def make() -> None:
        async with AsyncNameNode(cluster.url) as dfs:
            made = await asyncio.gather(*(dfs.backup(tmp_path / str(number)) for number in range(6)))
            assert {backup.cluster_id for backup in made} == {(await dfs.status()).cluster_id}
            with pytest.raises(OSError, match="this namenode has metadata"):
                await dfs.restore(file=tmp_path / "0")

    asyncio.run(make())
    assert len(list(tmp_path.iterdir())) == 6
    assert list((cluster.folder / "namenode" / "backups").iterdir()) == []


def test_an_interrupted_backup_leaves_nothing(make_cluster: MakeCluster, tmp_path: Path) -> None:
    cluster = make_cluster(1)
    out = tmp_path / "out"
    out.mkdir()
    cluster.namenode.pause()
    with child([*DFS, "--url", cluster.url, "backup", str(out / "backup")], stderr=subprocess.PIPE) as process:
        wait_until(lambda: any(out.iterdir()) or process.poll() is not None, "the part appears")
        process.send_signal(signal.SIGINT)
        assert process.stderr is not None
        assert (process.wait(DEADLINE_S), process.stderr.read()) == (130, b"dfs: interrupted\n")
    assert list(out.iterdir()) == []
    cluster.namenode.resume()
    folder = cluster.folder / "namenode" / "backups"
    done(cluster, "backup", out / "backup")
    wait_until(lambda: not list(folder.iterdir()), "the namenode has given up the other one")
