"""`GET /events` of a real namenode: every change once, in its order, and nothing missed over whatever breaks off."""

from __future__ import annotations

import asyncio
import itertools
import json
import re
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any
from urllib.parse import quote, urlsplit

import pytest
import requests

from dfslib.model import FileType, InodeId
from dfslib.wire import session as wire
from http_client import AsyncNameNode, Event, HttpNameNode
from tests.children import child
from tests.cluster.api.test_sessions import Client
from tests.cluster.harness.plain_http import call
from tests.cluster.harness.real_cluster import ROOT as CHECKOUT
from tests.cluster.harness.real_cluster import Cluster, MakeCluster, wait_until
from tests.cluster.metadata.test_restore import lose_namenode, wait_copied, wait_open
from tests.deadline import DEADLINE_S

_folders = (f"/events{number}" for number in itertools.count())


@pytest.fixture
def folder(cluster: Cluster) -> str:
    """A directory of the test's own."""
    path = next(_folders)
    HttpNameNode(cluster.url).mkdir(path)
    return path


@pytest.fixture
def dfs(cluster: Cluster) -> HttpNameNode:
    return HttpNameNode(cluster.url)


def lines(events: list[Event]) -> list[str]:
    """As `moved /a -> /b`."""
    return [f"{e.kind} {e.old_path} -> {e.path}" if e.old_path else f"{e.kind} {e.path}" for e in events]


def told(dfs: HttpNameNode, path: str, change: Callable[[], object]) -> list[str]:
    """What is told of a path, and behind it, while this changes."""
    with dfs.watch(path) as events:
        change()
        return lines(up_to_mark(dfs, events, path))


def up_to_mark(dfs: HttpNameNode, events: Iterator[Event], path: str) -> list[Event]:
    """All events until now, of which the last one is made here: so none is waited for in vain."""
    mark = f"{path}/mark"
    dfs.mkdir(mark, parents=True)
    dfs.rmdir(mark)
    found = list(itertools.takewhile(lambda event: event.path != mark, events))
    assert next(events).kind == "deleted"
    return found


@contextmanager
def stream(url: str, query: str = "", headers: dict[str, str] | None = None) -> Iterator[Iterator[dict[str, Any]]]:
    """Messages as a browser has them, those without data too."""
    answer = requests.get(f"{url}events{query}", headers=headers, stream=True, timeout=DEADLINE_S)
    assert answer.status_code == 200, answer.text
    assert answer.headers["Content-Type"] == "text/event-stream"

    def messages() -> Iterator[dict[str, Any]]:
        message: dict[str, Any] = {}
        for line in answer.iter_lines(chunk_size=1):
            name, _, value = line.decode().partition(": ")
            if name:
                message[name] = json.loads(value) if name == "data" else value
            elif message:
                yield message
                message = {}

    with answer:
        found = messages()
        assert next(found) == {"retry": "1000"}
        yield found


def test_what_is_told_of_each_kind_of_change(dfs: HttpNameNode, folder: str) -> None:
    def change() -> None:
        dfs.write_text(f"{folder}/a", "one")
        dfs.write_text(f"{folder}/a", "two!")
        dfs.append(f"{folder}/a", b"!")
        dfs.chmod(f"{folder}/a", 0o600)
        dfs.mv(f"{folder}/a", f"{folder}/b")
        dfs.cp(f"{folder}/b", f"{folder}/c")
        dfs.rename(f"{folder}/c", f"{folder}/b")
        dfs.symlink("b", f"{folder}/l")
        dfs.rm(f"{folder}/l")
        dfs.makedirs(f"{folder}/x/y/z")
        dfs.rm(f"{folder}/x", recursive=True)

    assert [line.replace(folder, "") for line in told(dfs, folder, change)] == [
        "created /a", "changed /a", "changed /a", "changed /a", "moved /a -> /b", "created /c", "moved /c -> /b",
        "created /l", "deleted /l", "created /x", "created /x/y", "created /x/y/z", "deleted /x",
    ]  # fmt: skip


def test_the_stream_as_programs_read_it(cluster: Cluster, dfs: HttpNameNode, folder: str) -> None:
    with stream(cluster.url, f"?path={folder}/") as messages:
        first = next(messages)
        assert first == {"event": "position", "id": first["id"], "data": {"position": first["id"]}}
        dfs.write_text(f"{folder}/a", "one")
        event = next(messages)
        info = dfs.stat(f"{folder}/a")
        data = event["data"]
        assert (event["event"], data["path"], data["type"]) == ("created", f"{folder}/a", "file")
        assert (data["ino"], data["size"], data["version"]) == (info.ino, 3, info.version)
        assert (data["mtime_ns"], data["time"].partition(".")[0]) == (info.mtime_ns, str(data["time_ns"])[:-9])
    for path in ("", "relative", f"{folder}/../x", "/%00"):
        assert call(cluster.url, "GET", f"/events?path={path or '&after=1'}").status == 400, path
    assert call(cluster.url, "HEAD", "/events").status == 200


def test_going_on_where_one_was(cluster: Cluster, dfs: HttpNameNode, folder: str) -> None:
    """Also within what was done in one step; a browser's header counts more than the URL that it began with."""
    with stream(cluster.url, f"?path={folder}") as messages:
        begin = next(messages)["id"]
        dfs.makedirs(f"{folder}/a/b/c")
        seen = [next(messages) for _ in range(3)]
        for after, left in [(begin, 3), (seen[0]["id"], 2), (seen[1]["id"], 1), (seen[2]["id"], 0)]:
            for query, headers in ((f"&after={after}", {}), (f"&after={begin}", {"Last-Event-ID": after})):
                with stream(cluster.url, f"?path={folder}{query}", headers) as again:
                    assert next(again)["id"] == after
                    assert [next(again) for _ in range(left)] == seen[3 - left :]


def test_moves_into_the_path_out_of_it_and_above_it(dfs: HttpNameNode, folder: str) -> None:
    dfs.makedirs(f"{folder}/top/watched/in")
    dfs.makedirs(f"{folder}/top/beside")
    watched = f"{folder}/top/watched"

    def change() -> None:
        dfs.write_text(f"{folder}/top/beside/x", "1")  # none of these four concerns the path
        dfs.chmod(f"{folder}/top", 0o700)
        dfs.mv(f"{folder}/top/beside/x", f"{folder}/top/watched2")
        dfs.rm(f"{folder}/top/watched2")
        dfs.rename(f"{watched}/in", f"{watched}/within")
        dfs.rename(f"{watched}/within", f"{folder}/out")
        dfs.rename(f"{folder}/out", f"{watched}/in")
        dfs.rename(f"{folder}/top", f"{folder}/other")
        dfs.mkdir(f"{folder}/other/watched/unseen")
        dfs.rename(f"{folder}/other", f"{folder}/top")
        dfs.rm(f"{folder}/top", recursive=True)

    assert [line.replace(folder, "") for line in told(dfs, watched, change)] == [
        "moved /top/watched/in -> /top/watched/within",
        "moved /top/watched/within -> /out",
        "moved /out -> /top/watched/in",
        "moved /top -> /other",
        "moved /other -> /top",
        "deleted /top",
        "created /top/watched",  # by what marks the end
    ]


def test_each_name_of_a_file_with_several(dfs: HttpNameNode, folder: str) -> None:
    dfs.makedirs(f"{folder}/in")
    dfs.write_text(f"{folder}/in/one", "1")

    def change() -> None:
        dfs.ln(f"{folder}/in/one", f"{folder}/in/two")
        dfs.ln(f"{folder}/in/one", f"{folder}/outside")
        dfs.append(f"{folder}/outside", b"22")
        dfs.rm(f"{folder}/in/one")
        dfs.append(f"{folder}/outside", b"333")

    assert [line.replace(f"{folder}/in", "") for line in told(dfs, f"{folder}/in", change)] == [
        "created /two", "changed /one", "changed /two", "deleted /one", "changed /two",
    ]  # fmt: skip


def test_any_name(cluster: Cluster, dfs: HttpNameNode, folder: str) -> None:
    names = ["new\nline", "\udcff\udcc0x", "ä ö", "data: x", "%41", '"\\', "\r", "id:"]
    with dfs.watch(f"{folder}/\udcfe\n") as events:
        dfs.mkdir(f"{folder}/\udcfe\n")
        for name in names:
            dfs.write_text(f"{folder}/\udcfe\n/{name}", "x")
        assert [next(events).path for _ in range(9)] == [
            f"{folder}/\udcfe\n", *(f"{folder}/\udcfe\n/{name}" for name in names)
        ]  # fmt: skip
    with stream(cluster.url, f"?path={quote(folder)}") as messages:
        next(messages)
        dfs.write_text(f"{folder}/\udcff", "x")
        assert next(messages)["data"]["path_bytes"] == f"{folder}/%FF"


def test_what_a_mount_does(cluster: Cluster, dfs: HttpNameNode, folder: str) -> None:
    """By inodes, without a path: of a file that was there before anybody watched. Bytes that are brought to datanodes
    later are no event, nor are accesses."""
    dfs.write_text(f"{folder}/file", "before")
    parent, file = InodeId(dfs.stat(folder).ino), InodeId(dfs.stat(f"{folder}/file").ino)

    async def change() -> None:
        mount = Client(cluster.url)
        await mount.connect()
        written = await mount.attributes(wire.Write(file, [wire.Piece(0, b"by a mount")]))
        await mount(wire.NoteAccess([(file, written.attr.atime_ns + 5)]))
        made = await mount.attributes(wire.Create(parent, b"made", FileType.FILE, 0o644, 0, 0))
        await mount(wire.Write(made.attr.ino, [wire.Piece(0, b"x" * 1000)]))
        await mount(wire.Rename(parent, b"made", parent, b"file", exchange=True))
        assert dfs.cat(f"{folder}/made") == b"by a mount"  # a datanode has all of it now
        assert dfs.cat(f"{folder}/file") == b"x" * 1000
        await mount(wire.Unlink(parent, b"made"))
        await mount.close()

    found = told(dfs, folder, lambda: asyncio.run(change()))
    assert [line.replace(folder, "") for line in found] == [
        "changed /file", "created /made", "changed /made", "exchanged /file -> /made", "deleted /made",
    ]  # fmt: skip


def test_what_a_mount_has_done_itself_is_told_in_its_order(cluster: Cluster, dfs: HttpNameNode, folder: str) -> None:
    """It tells the namenode of all at once."""
    for name in "ab":
        dfs.write_text(f"{folder}/{name}", name)
    parent, a, b = (InodeId(dfs.stat(f"{folder}{name}").ino) for name in ("", "/a", "/b"))

    async def change() -> None:
        mount = Client(cluster.url)
        await mount.connect()
        moves = [(a, b"a", b"t"), (b, b"b", b"a"), (a, b"t", b"c")]
        await mount(wire.Follow([wire.Step(wire.Rename(parent, old, parent, new), 1, ino) for ino, old, new in moves]))
        await mount.close()

    found = told(dfs, folder, lambda: asyncio.run(change()))
    assert [line.replace(folder, "") for line in found] == ["moved /a -> /t", "moved /b -> /a", "moved /t -> /c"]


def test_restarts_in_the_middle(make_cluster: MakeCluster) -> None:
    """Whether it is ended or killed, each change is told once, in its order, to who watched all the time and to who
    comes back later."""
    cluster = make_cluster(1)
    dfs = HttpNameNode(cluster.url, timeout_s=DEADLINE_S)
    dfs.mkdir("/d")
    count, done = 400, 0

    def change() -> None:
        nonlocal done
        writer = HttpNameNode(cluster.url, timeout_s=DEADLINE_S)
        for number in range(count):
            writer.mkdir(f"/d/{number}")
            done = number

    with dfs.watch("/d") as events:
        begin = events.position
        thread = threading.Thread(target=change)
        thread.start()
        for step, end in enumerate((cluster.namenode.kill, cluster.namenode.stop, cluster.namenode.kill), 1):
            wait_until(lambda step=step: done >= step * count // 5, "more is done")  # type: ignore[misc]
            end()
            cluster.namenode.start()
        expected = [f"created /d/{number}" for number in range(count)]
        assert lines([next(events) for _ in range(count)]) == expected
        thread.join()
    with dfs.watch("/d", begin) as events:
        assert lines([next(events) for _ in range(count)]) == expected
        assert up_to_mark(dfs, events, "/d") == []


def test_another_past_and_what_is_not_kept(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(1, DFS_CHECKPOINT_EVERY="1")
    dfs = HttpNameNode(cluster.url, timeout_s=DEADLINE_S)
    dfs.mkdir("/d")
    with dfs.watch("/d") as events:
        dfs.mkdir("/d/a")
        first = next(events)
        with dfs.watch("/d", f"1-{first.position.partition('-')[2]}") as others:
            assert next(others).kind == "reset"
        with pytest.raises(OSError, match="not an event position"):
            dfs.watch("/d", "nonsense")
        wait_copied(cluster)
        lose_namenode(cluster)
        cluster.namenode.start()
        wait_open(cluster)
        reset = next(events)
        assert (reset.kind, reset.path) == ("reset", "/d")
        dfs.mkdir("/d/b")
        assert lines([next(events)]) == ["created /d/b"]


def test_a_reader_that_takes_nothing(make_cluster: MakeCluster) -> None:
    """It costs the others nothing, and has everything when it goes on."""
    cluster = make_cluster(1)
    dfs = HttpNameNode(cluster.url)
    folder = "/".join(["", *["x" * 250] * 14])
    dfs.makedirs(folder)
    dfs.write_text(f"{folder}/0", "")
    address = urlsplit(cluster.url)
    names, writes = 200, 10
    with socket.socket() as slow, dfs.watch() as events:
        slow.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        slow.settimeout(DEADLINE_S)
        slow.connect((address.hostname, address.port))
        slow.sendall(b"GET /events HTTP/1.1\r\nHost: localhost\r\n\r\n")
        received = bytearray(slow.recv(2000))
        while b"event: position" not in received:
            received += slow.recv(2000)
        for number in range(1, names):
            dfs.ln(f"{folder}/0", f"{folder}/{number}")
        for number in range(writes):  # 7 MB of events, more than the system keeps for a connection
            dfs.append(f"{folder}/0", b"%d" % number)
        expected = [next(events).position.encode() for _ in range(names - 1 + names * writes)]
        slow.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 20)
        while b"id: %b\n" % expected[-1] not in received[-10_000:]:
            received += slow.recv(1 << 20)
        assert re.findall(rb"id: (\S+)\n", received)[1:] == expected


def test_async_client(cluster: Cluster, folder: str) -> None:
    async def main() -> None:
        async with AsyncNameNode(cluster.url) as dfs, dfs.watch(folder) as events:
            await dfs.mkdir(f"{folder}/a")
            async for event in events:
                assert lines([event]) == [f"created {folder}/a"]
                break
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(anext(events), 0.1)
            await dfs.rmdir(f"{folder}/a")
            assert lines([await anext(events)]) == [f"deleted {folder}/a"]
            assert [event.kind async for event in _first(dfs.watch(folder, event.position))] == ["deleted"]

    async def _first(events: Any) -> Any:
        yield await anext(events)
        await events.close()

    asyncio.run(main())


@pytest.mark.parametrize("ends", ["by Ctrl-C", "as its reader goes"])
def test_command(cluster: Cluster, dfs: HttpNameNode, folder: str, ends: str) -> None:
    command = [sys.executable, str(CHECKOUT / "dfs.py"), "--url", cluster.url, "watch", "--json", folder]
    with child(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        assert process.stderr is not None
        position = json.loads(process.stdout.readline())
        assert position["event"] == "position"
        dfs.write_text(f"{folder}/a", "1")
        event = json.loads(process.stdout.readline())
        assert (event["event"], event["path"], event["size"]) == ("created", f"{folder}/a", 1)
        if ends == "by Ctrl-C":
            process.send_signal(signal.SIGINT)
            assert process.wait(DEADLINE_S) == 130
            assert process.stderr.read() == "dfs: interrupted\n"
        else:
            process.stdout.close()
            assert process.wait(DEADLINE_S) == 141
            assert process.stderr.read() == ""
    plain = [*command[:-2], "--after", position["position"], folder]
    with child(plain, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == f"created    {folder}/a\n"
        process.terminate()
