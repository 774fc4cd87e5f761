"""Calls and commands that could do something else than what was asked, and still succeed."""

from __future__ import annotations

import asyncio
import datetime
import errno
import io
import os
import shutil
import tarfile

import fsspec
import pytest
import requests
from fsspec.callbacks import Callback

from dfslib.cli.main import main
from dfslib.client.async_namenode import AsyncNameNode
from dfslib.client.filesystem_spec import DfsFileSystem
from dfslib.client.namenode import HttpNameNode
from dfslib.client.path import DfsPath
from dfslib.runtime.system import DISK
from tests.cluster.harness.real_cluster import wait_until
from tests.deadline import DEADLINE_S


@pytest.fixture
def dfs(cluster):
    with HttpNameNode(cluster.url) as client:
        yield client


@pytest.fixture
def fs(cluster):
    return DfsFileSystem("127.0.0.1", cluster.namenode.port)


def test_a_path_in_dfs_is_never_a_local_path(dfs, fs, tmp_path):
    (tmp_path / "precious").mkdir()
    path = DfsPath(dfs, tmp_path, "precious")
    path.mkdir(parents=True)
    for remote in (path, *dfs.ls(tmp_path)):
        for call in (shutil.rmtree, os.rmdir, open, lambda one: fsspec.open(one).open()):
            with pytest.raises(TypeError, match="is a DFS path"):
                call(remote)
        assert fs.isdir(remote)
    assert (tmp_path / "precious").is_dir()
    assert path.parent / path == path.parent.joinpath(path) == path


def test_a_path_keeps_its_hash_at_a_failover(cluster):
    with HttpNameNode(f"127.0.0.1:1,{cluster.url}") as dfs:
        paths = {DfsPath(dfs, "/")}
        assert DfsPath(dfs, "/").is_dir()
        assert (dfs.url, DfsPath(dfs, "/") in paths) == (cluster.url, True)


def test_a_path_of_another_cluster_is_not_looked_up_here(dfs, make_cluster):
    dfs.write_text("/stays", "content")
    with HttpNameNode(make_cluster(1).url) as other:
        with pytest.raises(OSError, match="different clusters"):
            DfsPath(dfs, "/stays").rename(DfsPath(other, "/moved"))
        assert not DfsPath(dfs, "/").samefile(DfsPath(other, "/"))
    assert dfs.exists("/stays")


def test_utime_creates_nothing(dfs):
    dfs.symlink("/no-target", "/dangling")
    for path in ("/no-file", "/dangling"):
        with pytest.raises(FileNotFoundError):
            dfs.utime(path)
    dfs.utime("/dangling", (1, 1), follow_symlinks=False)
    assert dfs.utime("/dangling", follow_symlinks=False).mtime > 1
    assert not dfs.exists("/no-file") and not dfs.exists("/no-target")


def test_created_is_not_the_modification_time(dfs, fs):
    made = dfs.tee("/born", b"")
    dfs.utime("/born", (1, 1))
    assert fs.created("/born") == datetime.datetime.fromtimestamp(made.btime_ns / 1e9, datetime.UTC)
    assert abs(made.btime_ns - made.ctime_ns) < 10**9


def test_mv_keeps_the_file_that_its_source_links_to(dfs, fs):
    dfs.write_text("/linked", "content")
    dfs.symlink("linked", "/link")
    for move in (dfs.mv, fs.mv):
        with pytest.raises(FileExistsError, match="is a link to this file"):
            move("/link", "/linked")
    assert dfs.read_text("/linked") == "content"


def test_a_url_is_not_taken_for_a_path(dfs, fs, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    fs.pipe("/source", b"content")
    for call in (fs.get, fs.get_file, fs.copy, fs.mv):
        with pytest.raises(ValueError, match="s3:// URL"):
            call("/source", "s3://bucket/key")
    with pytest.raises(ValueError, match="dfs:// URL"):
        fs.mv("/source", "dfs://127.0.0.1:1/moved")
    with pytest.raises(OSError, match="not a URL"):
        dfs.makedirs("s3://bucket/key")
    assert (list(tmp_path.iterdir()), dfs.exists("/s3:"), dfs.exists("/source")) == ([], False, True)


@pytest.mark.parametrize("place", ["s3://bucket/key", "DFS://host/key", "dfs:/top/key"])
def test_a_url_creates_no_directory(dfs, fs, place):
    before = dfs.ls("/")
    for call in (
        lambda: dfs.makedirs(place),
        lambda: DfsPath(dfs, place).mkdir(parents=True),
        lambda: fs.pipe(place, b""),
        lambda: fs.open(place, "wb"),
        lambda: fs.put_file(__file__, place),
        lambda: fs.makedirs(place),
    ):
        with pytest.raises(OSError, match=r"not a URL|the prefix dfs:"):
            call()
    assert dfs.ls("/") == before


def test_an_unexpanded_tilde_is_no_destination(cluster, dfs, tmp_path, monkeypatch, capfd):
    monkeypatch.chdir(tmp_path)
    dfs.tee("/tilde/file", b"", parents=True)
    assert main(["--url", cluster.url, "sync", "dfs:/tilde", "~/backup"]) == 2
    assert ("no shell has expanded ~" in capfd.readouterr().err, list(tmp_path.iterdir())) == (True, [])


def test_a_search_for_directories_at_any_depth_finds_no_links(dfs):
    dfs.makedirs("/deep/real")
    dfs.symlink("real", "/deep/link")
    assert [path.path for path in DfsPath(dfs, "/deep").glob("**/")] == ["/deep", "/deep/real"]
    assert dfs.glob("/deep/*/") == ["/deep/link/", "/deep/real/"]


def test_fsspec_reports_a_missing_source_among_others(fs, tmp_path):
    fs.pipe("/present", b"")
    with pytest.raises(FileNotFoundError):
        fs.get(["/present", "/absent"], f"{tmp_path}/", recursive=True)


def test_fsspec_downloads_keep_holes_links_and_modes(dfs, fs, tmp_path):
    dfs.write_bytes("/sparse", b"start")
    dfs.truncate("/sparse", 64 << 20)
    (tmp_path / "file").touch(0o640)
    (tmp_path / "link").symlink_to("file")
    callback = Callback()
    fs.get_file("/sparse", tmp_path / "link", callback=callback)
    found = (tmp_path / "file").stat()
    assert (found.st_size, callback.size, callback.value) == (64 << 20,) * 3
    assert (found.st_blocks < 2048, found.st_mode & 0o777, sorted(one.name for one in tmp_path.iterdir())) == (
        True,
        0o640,
        ["file", "link"],
    )


@pytest.mark.parametrize("files", [1, 12])
def test_a_cancelled_put_stops(cluster, dfs, tmp_path, files):
    for number in range(files):
        (tmp_path / str(number)).write_bytes(os.urandom(1 << 20) * 10)

    async def cancel():
        loop = asyncio.get_running_loop()

        def progress(*_):
            loop.call_soon_threadsafe(task.cancel)

        async with AsyncNameNode(cluster.url) as client:
            task = asyncio.ensure_future(client.put(tmp_path, f"/{tmp_path.name}", progress))
            await asyncio.wait([task], timeout=DEADLINE_S)
            await loop.shutdown_default_executor()  # waits for a thread that goes on
            assert task.cancelled()

    asyncio.run(cancel())
    assert dfs.ls(f"/{tmp_path.name}") == []


@pytest.mark.parametrize("name", ["Sale 50% off", "My%20Docs", "a%2Fb", os.fsdecode(b"\xff%41")])
def test_an_archive_has_the_name_of_its_directory(cluster, dfs, name):
    dfs.tee(f"/{name}/{name}", b"content", parents=True)
    quoted = "".join(f"%{byte:02X}" for byte in os.fsencode(name))
    with requests.Session() as session:
        session.trust_env = False
        answer = session.get(f"{cluster.url}fs/{quoted}?archive=tar", timeout=DEADLINE_S)
    with tarfile.open(fileobj=io.BytesIO(answer.content)) as archive:
        assert archive.extractfile(f"{name}/{name}").read() == b"content"


def test_no_setting_creates_a_directory_that_hides_snapshots(dfs):
    dfs.mkdir("/lab")
    path = "/lab/.snapshots/v1"
    for call in (dfs.create_token, dfs.create_s3_key, lambda path: dfs.set_quota(path, 1000, parents=True)):
        with pytest.raises(OSError, match="snapshot"):
            call(path)
    assert (dfs.ls("/lab"), dfs.tokens()) == ([], [])


def test_lost_files_do_not_count_as_copies(make_cluster, tmp_path, capfd):
    cluster = make_cluster(1)
    (source := tmp_path / "source").mkdir()
    contents = {"large": os.urandom(1 << 20), "other": os.urandom(1 << 20), "empty": b""}
    for name, data in contents.items():
        (source / name).write_bytes(data)

    def run(*words):
        return main(["--url", cluster.url, *map(str, words)])

    with HttpNameNode(cluster.url) as dfs:
        assert [run("sync", "-a", source, f"dfs:/{top}") for top in ("sync", "put", "file", "stays")] == [0] * 4
        node, datanode = dfs.status().nodes[0].id, cluster.datanodes[0]
        datanode.kill()
        shutil.rmtree(datanode.env["DFS_FS_ROOT"])
        wait_until(lambda: dfs.status().nodes[0].state != "alive", "the datanode is missed")
        dfs.forget(node)
        datanode.start()
        wait_until(lambda: [one.state for one in dfs.status().nodes] == ["alive"], "the new datanode")
        capfd.readouterr()
        for words in (
            ("diff", source, "dfs:/stays"),
            ("diff", "dfs:/stays", source),
            ("sync", "dfs:/stays", "dfs:/new"),
        ):
            assert (run(*words), capfd.readouterr().err.count("its data is on no reachable datanode")) == (1, 2)
        assert (run("--timeout", "2", "cp", "/stays/large", "/stays/empty"), dfs.stat("/stays/empty").size) == (1, 0)
        assert run("sync", "dfs:/stays", source) == 0, "the good copy stays"
        assert run("sync", "-a", source, "dfs:/sync") == run("put", "-r", f"{source}/.", "/put") == 0
        assert run("sync", source / "large", "dfs:/file/large") == 0
        for path in ("sync/large", "sync/other", "put/large", "file/large"):
            assert dfs.cat(path) == contents[path.partition("/")[2]]
        assert run("diff", source, "dfs:/sync") == 0


def test_a_backup_replaces_files_that_its_destination_has_lost(cluster, dfs, make_cluster):
    offsite = make_cluster(1)
    dfs.tee("/team/file", content := os.urandom(1 << 20), parents=True)
    words = ["--url", cluster.url, "sync", "--snapshot", "dfs:/team", f"dfs://127.0.0.1:{offsite.namenode.port}/team"]
    assert main(words) == 0
    with HttpNameNode(offsite.url) as copy:
        offsite.datanodes[0].kill()
        shutil.rmtree(offsite.datanodes[0].env["DFS_FS_ROOT"])
        wait_until(lambda: copy.status().nodes[0].state != "alive", "the datanode is missed")
        copy.forget(copy.status().nodes[0].id)
        offsite.datanodes[0].start()
        wait_until(lambda: [one.state for one in copy.status().nodes] == ["alive"], "the new datanode")
        assert (main(words), copy.cat("/team/file")) == (0, content)


def test_a_backup_fails_after_a_write_error_that_syncfs_hides(cluster, dfs, tmp_path, monkeypatch):
    dfs.tee("/backed-up/file", b"content", parents=True)
    fsync = os.fsync

    def fail_for_files(descriptor):
        if os.fstat(descriptor).st_size == len(b"content"):
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        fsync(descriptor)

    monkeypatch.setattr(type(DISK), "reports_filesystem_errors", lambda *_: False)
    monkeypatch.setattr(os, "fsync", fail_for_files)
    assert main(["--url", cluster.url, "sync", "--snapshot", "dfs:/backed-up", str(tmp_path)]) == 1
    assert not (tmp_path / "file").exists()


def test_a_move_into_a_project_drops_no_settings(cluster, dfs, capfd):
    dfs.tee("/outer/inner/file", b"content", parents=True)
    dfs.set_quota("/outer/inner", 1 << 20)
    dfs.set_quota("/project", 1 << 20, parents=True)
    assert main(["--url", cluster.url, "mv", "/outer", "/project"]) == 1
    assert "nothing was moved" in capfd.readouterr().err
    assert (dfs.ls("/project"), dfs.project_of("/outer/inner").max_bytes) == ([], 1 << 20)
