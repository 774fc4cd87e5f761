"""A written file that is never closed is stored, as Python's own is."""

from __future__ import annotations

import asyncio
import gc
import gzip
import lzma
import subprocess
import sys
from io import BytesIO
from zipfile import ZipFile

import pytest

from dfslib.client.async_namenode import AsyncNameNode
from dfslib.client.path import DfsPath
from tests.deadline import DEADLINE_S


@pytest.mark.parametrize("mode", ["w", "wb", "x", "a", "w+", "ab+"])
@pytest.mark.parametrize("in_cycle", [False, True])
def test_a_dropped_file_is_stored(dfs, cluster, mode, in_cycle):
    holder = [DfsPath(dfs, "/f").open(mode)]
    holder[0].write(b"content" if "b" in mode else "content")
    if in_cycle:
        holder.append(holder)
    del holder
    if in_cycle:
        gc.collect()
    assert cluster.data[b"f"] == b"content"


def test_a_wrapper_that_does_not_close_its_file_loses_nothing(dfs, cluster):
    with gzip.open(dfs.open("/f", "wb"), "wb") as file:
        file.write(b"content")
    del file
    assert gzip.decompress(cluster.data[b"f"]) == b"content"


def test_a_detached_buffer_is_stored(dfs, cluster):
    buffer = dfs.open("/f", "w").detach()
    buffer.write(b"content")
    del buffer
    assert cluster.data[b"f"] == b"content"


def test_a_dropped_file_of_the_async_client_is_stored(cluster):
    async def write():
        async with AsyncNameNode(cluster.namenode.url) as dfs:
            await (await dfs.open("/f", "w")).write("content")

    asyncio.run(write())
    assert cluster.data[b"f"] == b"content"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("ending", "expected"),
    [("pass", b"old new"), ("raise KeyError", b"old"), ("os.fork() and os.wait()", b"old new")],
)
def test_a_file_left_open_is_stored_once_unless_the_program_crashes(cluster, ending, expected):
    cluster.put("/f", b"old")
    program = f"import dfs, os; f = dfs.HttpNameNode('{cluster.namenode.url}').open('/f', 'a'); f.write(' new')"
    subprocess.run([sys.executable, "-P", "-c", f"{program}; {ending}"], check=False, timeout=DEADLINE_S)
    assert cluster.data[b"f"] == expected


WRAPPERS = {
    "gzip": ("w = gzip.open(f, 'wb'); w.write(b'content')", gzip.decompress),
    "gzip text": ("w = gzip.open(f, 'wt'); w.write('content')", gzip.decompress),
    "lzma": ("w = lzma.open(f, 'wt'); w.write('content')", lzma.decompress),
    "text": ("w = io.TextIOWrapper(f); w.write('content')", bytes),
    "zip": ("w = zipfile.ZipFile(f, 'w'); w.writestr('a', 'content')", lambda data: ZipFile(BytesIO(data)).read("a")),
}


@pytest.mark.slow
@pytest.mark.parametrize("wrapper", WRAPPERS)
@pytest.mark.parametrize("has_crashed", [False, True])
def test_a_wrapper_left_open_is_closed_before_its_file(cluster, wrapper, has_crashed):
    cluster.put("/f", b"old")
    writing, unpack = WRAPPERS[wrapper]
    opening = f"import dfs, gzip, io, lzma, zipfile; f = dfs.HttpNameNode('{cluster.namenode.url}').open('/f', 'wb')"
    program = f"{opening}; {writing}; assert not {has_crashed}"
    ended = subprocess.run([sys.executable, "-P", "-c", program], check=False, capture_output=True, timeout=DEADLINE_S)
    if has_crashed:
        assert cluster.data[b"f"] == b"old"
    else:
        assert (unpack(cluster.data[b"f"]), ended.stderr) == (b"content", b"")
