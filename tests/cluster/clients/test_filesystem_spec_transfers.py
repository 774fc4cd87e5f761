"""fsspec's `get` and `put` run in threads, with the results that they would have one file after the other."""

from __future__ import annotations

import signal
import threading

import pytest

from dfslib.client import parallel
from dfslib.client.filesystem_spec import DfsFileSystem
from dfslib.client.fsspec_files import DfsWriter
from dfslib.client.operations import Operations
from tests.deadline import DEADLINE_S

LONG = b"long" * (2 << 20)


@pytest.fixture
def fs(cluster):
    return DfsFileSystem("127.0.0.1", cluster.namenode.port)


@pytest.fixture
def top(tmp_path):
    return f"/{tmp_path.name}"


def test_the_last_of_two_sources_with_one_target_wins(fs, top, tmp_path):
    for name, data in {"a": LONG, "b": b"short"}.items():
        (tmp_path / name).write_bytes(data)
        fs.pipe(f"{top}/{name}/same", data)
    fs.get([f"{top}/a/same", f"{top}/b/same"], f"{tmp_path}/")
    fs.put([f"{tmp_path}/a", f"{tmp_path}/b"], [f"{top}/same"] * 2)
    assert ((tmp_path / "same").read_bytes()[:20], fs.cat_file(f"{top}/same", 0, 20)) == (b"short", b"short")


def test_a_new_tree_can_be_put_exclusively(fs, top, tmp_path):
    for number in range(40):
        (tmp_path / str(number)).mkdir()
        (tmp_path / f"{number}/file").write_bytes(b"data")
    fs.put(str(tmp_path), top, recursive=True, mode="create")
    assert len(fs.find(top)) == 40
    with pytest.raises(FileExistsError):
        fs.put(f"{tmp_path}/0/file", f"{top}/0/file", mode="create")


def test_a_failed_get_leaves_no_file_half_written(fs, top, tmp_path, monkeypatch):
    """`simplecache::` would serve such a file."""
    fs.pipe(f"{top}/long", LONG)
    begun, attributes = threading.Event(), Operations.attributes

    def fail_second(operations, path):
        if path.endswith("missing"):
            assert begun.wait(DEADLINE_S)
        begun.set()
        return attributes(operations, path)

    monkeypatch.setattr(Operations, "attributes", fail_second)
    monkeypatch.setattr(parallel, "_JOIN_S", 0)  # as if the download took minutes
    with pytest.raises(FileNotFoundError):
        fs.get([f"{top}/long", f"{top}/missing"], [f"{tmp_path}/long", f"{tmp_path}/missing"])
    assert (tmp_path / "long").stat().st_size == len(LONG)


def test_an_interrupted_put_does_not_replace_its_target_later(fs, top, tmp_path, monkeypatch):
    (tmp_path / "long").write_bytes(LONG)
    (tmp_path / "short").write_bytes(b"short")
    fs.pipe(f"{top}/long", b"old")
    interrupted, write, writers = threading.Event(), DfsWriter.write, []

    def interrupt(file, data):
        if not writers:
            writers.append(threading.current_thread())
            signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
            assert interrupted.wait(DEADLINE_S)
        return write(file, data)

    monkeypatch.setattr(DfsWriter, "write", interrupt)
    monkeypatch.setattr(parallel, "_JOIN_S", 0)
    with pytest.raises(KeyboardInterrupt):
        fs.put([f"{tmp_path}/short", f"{tmp_path}/long"], [f"{top}/short", f"{top}/long"])
    interrupted.set()
    if writers[0] is not threading.current_thread():
        writers[0].join(DEADLINE_S)
    assert fs.cat_file(f"{top}/long", 0, 20) == b"old"


def test_a_single_file_needs_no_thread(fs, top, tmp_path, monkeypatch):
    """`simplecache::` puts a file when it is closed, which may be at exit, when Python starts no more threads."""
    (tmp_path / "file").write_bytes(b"data")
    monkeypatch.setattr(threading.Thread, "start", None)
    fs.put([f"{tmp_path}/file"], [f"{top}/file"])
    fs.get(f"{top}/file", f"{tmp_path}/copy")
    assert (tmp_path / "copy").read_bytes() == b"data"
