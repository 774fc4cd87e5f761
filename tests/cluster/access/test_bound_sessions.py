"""A session whose token is for one directory, and that names what lies elsewhere, by numbers that it was never told:
every operation there is, on what is its own, on what is not, and on both."""

from __future__ import annotations

import asyncio
import itertools
import os
import random
import signal
import socket
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Final, get_args

import msgspec
import pytest
import requests

from dfslib.cli.root_key import token_from_secret
from dfslib.client.namenode import HttpNameNode
from dfslib.errors import NotFound, from_code
from dfslib.model import ROOT, BlockId, BlockRef, Extent, FileType, InodeId
from dfslib.mount.vfs import VFS
from dfslib.runtime import local_sockets
from dfslib.runtime.system import SYSTEM
from dfslib.vfs.data import open_files
from dfslib.vfs.filesystem import LockKind
from dfslib.vfs.options import Options
from dfslib.vfs.writeback.lost_found import LostFound, look
from dfslib.wire import local, objects
from dfslib.wire import session as wire
from dfslib.wire.routes import HEADER_PASS
from dfslib.wire.volumes import KeepAlive
from tests.cluster.api.test_sessions import Client, Outcome, Push
from tests.cluster.harness.admin_token import make_admin
from tests.cluster.harness.real_cluster import LOCAL_SOCKETS, Cluster, MakeCluster, wait_until
from tests.cluster.harness.vfs_and_directory import CALLER
from tests.deadline import DEADLINE_S

TIMES: Final = 340
"""Each operation is tried."""
SMALL, LARGE = b"theirs", b"t" * 300_000
OF_THE_SESSION_ALONE = wire.Release | wire.Close | wire.Abandon | wire.CancelLock | wire.GetSpace | wire.NoteAccess
"""Tell and change nothing of the tree, whatever numbers they have."""


def tree(dfs: HttpNameNode) -> dict[str, tuple[Any, ...]]:
    """All that is in the tree, with what changes when anything does."""
    found: dict[str, tuple[Any, ...]] = {}
    for folder, _, files in dfs.walk("/"):
        for path in (folder, *(f"{folder.rstrip('/')}/{name}" for name in files)):
            info = dfs.lstat(path)
            xattrs = tuple(dfs.listxattr(path))
            found[path] = info.ino, info.mode, info.uid, info.size, info.mtime_ns, info.ctime_ns, info.nlink, xattrs
    return found


def operations(own: list[InodeId], others: list[InodeId], blocks: list[BlockId]) -> Iterator[wire.Operation]:
    """Each of them many times, with these inodes and blocks in all places that take some. `own` may grow meanwhile."""
    chance = random.Random(7)

    def number() -> InodeId:
        return chance.choice(own[-8:] if chance.random() < 0.6 else others)

    made: dict[str, Callable[[], Any]] = {
        **dict.fromkeys(("ino", "parent", "new_parent", "source"), number),
        **dict.fromkeys(("name", "new_name", "after"), lambda: chance.choice([b"small", b"large", b"new", b"theirs"])),
        "caller": lambda: objects.ANONYMOUS,
        "call": lambda: objects.GetCors("bucket"),
        "inodes": lambda: others,
        "times": lambda: [(ino, 1) for ino in others],
        "blocks": list,
        "modes": list,
        "block": lambda: chance.choice(blocks),
        "extents": lambda: [Extent(0, 5, chance.choice(blocks), 0)],
        "pieces": lambda: [wire.Piece(0, b"mine")],
        "value": lambda: b"mine",
        "kind": lambda: chance.choice([FileType.FILE, FileType.DIRECTORY]),
        "mode": lambda: 0o600,
        "size": lambda: 1,
        "count": lambda: 1,
        "steps": lambda: [
            wire.Step(wire.Create(number(), b"new", FileType.FILE, 0o600, 0, 0), 1, number()),
            wire.Step(wire.Unlink(number(), b"small"), 1, number()),
        ][: chance.randrange(1, 3)],
    }
    kinds = [kind for kind in get_args(wire.Operation) if kind not in (wire.Goodbye, wire.Transferred, KeepAlive)]
    for _ in range(TIMES):
        for kind in chance.sample(kinds, len(kinds)):
            given: dict[str, Any] = {}
            for field in msgspec.structs.fields(kind):
                if kind is wire.CopyRange and field.name == "target":
                    given["target"] = number()
                elif kind is wire.SetLock and field.name == "kind":
                    given["kind"] = chance.randrange(3)
                elif field.name in made and (field.required or chance.random() < 0.5):
                    given[field.name] = made[field.name]()
                elif field.required:
                    given[field.name] = field.type(chance.randrange(2))
            if kind is wire.Commit:
                given["blocks"] = [BlockRef(one.block, 5, 0, ()) for one in given["extents"]]
            yield kind(**given)


def is_wrong(operation: wire.Operation, found: Outcome, theirs: set[InodeId], above: set[InodeId]) -> bool:
    """Whether an answer tells of anything of `theirs`, or something was done with it. That there are directories
    `above` may be told."""
    if isinstance(found, str) or isinstance(operation, OF_THE_SESSION_ALONE):
        return False
    if isinstance(operation, wire.ForClient):  # only gateways may send it
        return True
    if isinstance(operation, wire.SetLock) and operation.kind == LockKind.UNLOCK:  # of the session's own locks
        return False
    if isinstance(found, wire.Entries):
        return any(entry.attr.ino in theirs for entry in found.entries)
    if isinstance(found, wire.Attributes) and found.attr.ino in above:
        return not isinstance(operation, wire.GetAttr | wire.Resolve | wire.Lookup)
    named = {getattr(operation, name, 0) for name in ("ino", "parent", "new_parent", "source", "target")}
    return bool(named & (theirs | above)) or (isinstance(found, wire.Attributes) and found.attr.ino in theirs)


def test_nothing_outside_is_told_or_changed(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(2)
    admin = make_admin(cluster)
    with HttpNameNode(cluster.url, token=admin) as dfs:
        dfs.mkdir("/homes/yours", parents=True)
        dfs.write_bytes("/homes/yours/small", SMALL)
        dfs.write_bytes("/homes/yours/large", LARGE)
        dfs.write_bytes("/theirs", SMALL)
        mine = dfs.create_token("/homes/mine").token
        dfs.write_bytes("/homes/mine/small", SMALL)
        dfs.mkdir("/homes/mine/directory")
        before = tree(dfs)
        above = {ROOT, InodeId(dfs.stat("/homes").ino)}
        own = [InodeId(dfs.stat(path).ino) for path in before if path.startswith("/homes/mine")]
        theirs = {InodeId(info[0]) for info in before.values()} - above - set(own)
        asyncio.run(attack(cluster.url, admin, mine, own, theirs, above))
        after = tree(dfs)
        for path, info in before.items():
            assert path.startswith("/homes/mine") or after.pop(path) == info, path
        assert all(path.startswith("/homes/mine") for path in after)


@asynccontextmanager
async def session(url: str, token: str) -> AsyncIterator[Client]:
    client = Client(url, token)
    try:
        await client.connect()
        yield client
    finally:
        await client.close()


async def attack(
    url: str, admin: str, mine: str, own: list[InodeId], theirs: set[InodeId], above: set[InodeId]
) -> None:
    async with session(url, admin) as keeper, session(url, mine) as client:
        await attack_from(client, keeper, own, theirs, above)


async def attack_from(
    client: Client, keeper: Client, own: list[InodeId], theirs: set[InodeId], above: set[InodeId]
) -> None:
    welcome = client.welcome
    assert welcome is not None
    assert [node.reading for node in welcome.nodes] == [""] * 2
    layouts = [await keeper(wire.GetLayout(ino, 0, len(LARGE))) for ino in theirs]
    blocks = [extent.block for one in layouts if isinstance(one, wire.Layout) for extent in one.extents]
    assert len(blocks) == 3
    done: Counter[type] = Counter()
    await client(wire.Lookup(max(above), b"mine"))
    await client(wire.ReadDirectory(own[0], b"", 100))
    for operation in operations(own, [*theirs, *above], blocks):
        found = await client(operation)
        if isinstance(operation, wire.Create) and isinstance(found, wire.Attributes):
            own.append(found.attr.ino)
        assert not is_wrong(operation, found, theirs, above), (operation, found)
        done[type(operation)] += not isinstance(found, str)
    await client(wire.Goodbye())  # others would wait for its exclusive leases
    assert {wire.Create, wire.Rename, wire.Link, wire.Write, wire.SetAttr, wire.Open, wire.Unlink} <= set(+done)


def test_a_pass_for_a_part_of_a_block_is_for_no_more(make_cluster: MakeCluster) -> None:
    """Small files of several people lie in one block."""
    cluster = make_cluster(1)
    admin = make_admin(cluster)
    with HttpNameNode(cluster.url, token=admin) as dfs:
        mine = dfs.create_token("/mine").token
        dfs.write_bytes("/mine/f", LARGE)

        async def part() -> tuple[str, str]:
            async with session(cluster.url, mine) as client:
                directory = await client.attributes(wire.Lookup(ROOT, b"mine"))
                file = await client.attributes(wire.Lookup(directory.attr.ino, b"f"))
                layout = await client(wire.GetLayout(file.attr.ino, 0, len(LARGE)))
            assert isinstance(layout, wire.Layout)
            (extent,) = layout.extents
            return f"{cluster.datanodes[0].url}/blocks/{extent.block:016x}", layout.passes[0]

        block, shown = asyncio.run(part())
        headers = {HEADER_PASS: shown}
        assert requests.get(f"{block}/0-{len(LARGE)}", headers=headers).content == LARGE
        for path in ("", f"/0-{len(LARGE) - 1}", f"/0-{len(LARGE) + 1}", f"/00-{len(LARGE)}", f"/1-{len(LARGE)}", "/"):
            assert requests.get(block + path, headers=headers).status_code in (403, 404), path


def test_the_file_of_a_block_is_for_who_may_read_all_blocks(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(1)
    admin = make_admin(cluster)
    with HttpNameNode(cluster.url, token=admin) as dfs:
        mine = dfs.create_token("/mine").token
        dfs.write_bytes("/mine/f", LARGE)

    async def look() -> tuple[wire.Node, BlockId, list[str]]:
        async with session(cluster.url, admin) as keeper, session(cluster.url, mine) as client:
            assert keeper.welcome is not None
            directory = await client.attributes(wire.Lookup(ROOT, b"mine"))
            file = await client.attributes(wire.Lookup(directory.attr.ino, b"f"))
            layout = await client(wire.GetLayout(file.attr.ino, 0, len(LARGE)))
        assert isinstance(layout, wire.Layout)
        return keeper.welcome.nodes[0], layout.extents[0].block, layout.passes

    node, block, passes = asyncio.run(look())
    with local_sockets.connect(LOCAL_SOCKETS, node.id) as connection:
        connection.settimeout(DEADLINE_S)
        assert local.decode_from_datanode(connection.recv(local.PACKET_MAX)) == local.Here(node.id)

        def ask(shown: str) -> tuple[str, list[int]]:
            connection.send(local.encode(local.Get(1, block, shown)))
            packet, descriptors, _, _ = socket.recv_fds(connection, local.PACKET_MAX, 1)
            said = local.decode_from_datanode(packet)
            return said.error if isinstance(said, local.Refused) else "", descriptors

        for shown in ("", *passes, node.reading[:-1], admin):
            assert ask(shown) == ("EACCES", []), shown
        error, (descriptor,) = ask(node.reading)
        assert not error
        assert os.pread(descriptor, len(LARGE), 0) == LARGE
        with pytest.raises(OSError, match="Bad file"):
            os.write(descriptor, b"x")
        os.close(descriptor)


def test_nobody_hears_of_names_that_are_none_of_his_business(make_cluster: MakeCluster) -> None:
    """Not even who has asked for one there and was refused, or whose directory was moved there since."""
    cluster = make_cluster(1)
    admin = make_admin(cluster)
    with HttpNameNode(cluster.url, token=admin) as dfs:
        dfs.mkdir("/homes/mine/moved", parents=True)
        dfs.mkdir("/private", mode=0o700)
        dfs.mkdir("/unlisted", mode=0o711)
        there = "/", "/homes", "/private", "/unlisted", "/homes/mine/moved"
        directories = [InodeId(dfs.stat(path).ino) for path in there]

        async def look_up(client: Client) -> None:
            await client(wire.ReadDirectory(ROOT, b"", 100))
            for ino in (*directories, InodeId(dfs.stat("/homes/mine").ino)):
                await client(wire.Lookup(ino, b"name"))

        async def heard(token: str) -> set[bytes]:
            async with session(cluster.url, token) as client:
                await look_up(client)
                dfs.mv("/homes/mine/moved", "/private/moved")
                try:
                    await client(wire.GetSpace())
                except AssertionError:  # a mount with leases is disconnected
                    await client.close()
                    await client.connect()
                await look_up(client)
                made = (
                    "/a",
                    "/homes/b",
                    "/private/c",
                    "/private/moved/d",
                    "/unlisted/f",
                    "/unlisted/name",
                    "/homes/mine/e",
                )
                for path in made:
                    dfs.write_bytes(path, SMALL)
                while b"e" not in (found := {name for push in client.pushes for name in names(push)}):
                    await client(wire.GetSpace())
                for path in made:
                    dfs.rm(path)
                dfs.mv("/private/moved", "/homes/mine/moved")
                return found

        assert asyncio.run(heard(dfs.create_token("/homes/mine").token)) == {b"moved", b"e"}
        assert asyncio.run(heard(dfs.create_token(uid=1000).token)) == {b"a", b"b", b"moved", b"name", b"e"}


def test_who_may_list_a_directory_no_more_does_not_go_on_with_its_names(make_cluster: MakeCluster) -> None:
    """Of which he is told no more."""
    cluster = make_cluster(1)
    admin = make_admin(cluster)
    with HttpNameNode(cluster.url, token=admin) as dfs:
        user = dfs.create_token(uid=1000).token
        dfs.mkdir("/d", mode=0o755)
        dfs.write_bytes("/d/f", SMALL)

        async def scenario() -> None:
            vfs = VFS(cluster.url, "m", Options(1 << 20, DEADLINE_S, token=user), SYSTEM)
            await vfs.start()
            try:
                directory = (await vfs.lookup(CALLER, ROOT, b"d")).ino
                opened = await vfs.opendir(CALLER, directory)
                assert b"f" in [entry.name for entry in await vfs.readdir(CALLER, opened.handle, 0)]
                found = vfs.find_name(CALLER, directory, b"f")
                assert found is not None
                dfs.chmod("/d", 0o711)
                dfs.mv("/d/f", "/d/g")
                async with asyncio.timeout(DEADLINE_S):
                    while vfs.find_name(CALLER, directory, b"f") is not None:
                        await vfs.statfs(ROOT)
                        await vfs.getattr(CALLER, found.ino, None)  # of the name that it has now
                with pytest.raises(NotFound):
                    await vfs.lookup(CALLER, directory, b"f")
            finally:
                await vfs.close()

        asyncio.run(scenario())


def test_bytes_that_a_file_has_no_more_are_not_told_as_zeros(make_cluster: MakeCluster) -> None:
    """A mount reads by a layout from before: it has to ask for another one."""
    cluster = make_cluster(1)
    admin = make_admin(cluster)
    with HttpNameNode(cluster.url, token=admin) as dfs:
        mine = dfs.create_token("/mine").token

    async def scenario() -> None:
        async with session(cluster.url, mine) as client:
            directory = (await client.attributes(wire.Lookup(ROOT, b"mine"))).attr.ino
            made = await client.attributes(wire.Create(directory, b"f", FileType.FILE, 0o644, 0, 0, open=True))
            file = made.attr.ino
            await client.attributes(wire.Write(file, [wire.Piece(0, b"before")]))
            layout = await client(wire.GetLayout(file, 0, 6))
            assert isinstance(layout, wire.Layout)
            block = layout.extents[0].block
            await client.attributes(wire.Write(file, [wire.Piece(0, b"new")]))
            assert await client(wire.ReadDeferred(block, file, 3, 6)) == wire.Value(b"\0\0\0ore")
            assert await client(wire.ReadDeferred(block, file, 0, 6)) == "ENOENT"
            assert await client(wire.ReadDeferred(block, file, 2, 4)) == "ENOENT"

    asyncio.run(scenario())


def test_a_file_stays_known_wherever_others_move_it_inside(make_cluster: MakeCluster) -> None:
    """A program may have come to it before."""
    cluster = make_cluster(1)
    admin = make_admin(cluster)
    with HttpNameNode(cluster.url, token=admin) as dfs:
        mine = dfs.create_token("/mine").token
        dfs.write_bytes("/mine/f", SMALL)

        async def scenario() -> None:
            async with session(cluster.url, mine) as client:
                directory = (await client.attributes(wire.Lookup(ROOT, b"mine"))).attr.ino
                file = (await client.attributes(wire.Lookup(directory, b"f"))).attr.ino
                for here, there in itertools.pairwise(("/mine/f", "/mine/g", "/outside", "/mine/h")):
                    dfs.mv(here, there)
                    found = await client(wire.GetAttr(file))
                    assert isinstance(found, wire.Attributes) == there.startswith("/mine"), there

        asyncio.run(scenario())


def test_what_was_done_is_answered_so_by_a_namenode_that_was_started_again(make_cluster: MakeCluster) -> None:
    """Though it does not know any more that the session had come to the file by a name."""
    cluster = make_cluster(1)
    admin = make_admin(cluster)
    with HttpNameNode(cluster.url, token=admin) as dfs:
        mine = dfs.create_token("/mine").token
        dfs.write_bytes("/mine/f", SMALL)

        async def scenario() -> None:
            async with session(cluster.url, mine) as client:
                directory = (await client.attributes(wire.Lookup(ROOT, b"mine"))).attr.ino
                link = wire.Link((await client.attributes(wire.Lookup(directory, b"f"))).attr.ino, directory, b"g")
                done = await client.attributes(link, seq=1000)
                await client.close()
                cluster.namenode.stop()
                cluster.namenode.start()
                assert dfs.exists("/mine/g")  # it is there
                await client.connect()
                assert (await client.attributes(link, seq=1000)).attr == done.attr

        asyncio.run(scenario())


def test_who_may_only_write_a_file_is_told_none_of_its_bytes(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(1)
    admin = make_admin(cluster)
    with HttpNameNode(cluster.url, token=admin) as dfs:
        user = dfs.create_token(uid=1000).token
        dfs.write_bytes("/f", LARGE)
        dfs.chmod("/f", 0o622)

    async def scenario() -> None:
        async with session(cluster.url, admin) as keeper, session(cluster.url, user) as client:
            file = (await client.attributes(wire.Lookup(ROOT, b"f"))).attr.ino
            await keeper.attributes(wire.Write(file, [wire.Piece(0, SMALL)]))
            opened, layout = await client.attributes(wire.Open(file)), await client(wire.GetLayout(file, 0, len(LARGE)))
            assert isinstance(layout, wire.Layout)
            for told in (opened, layout):
                assert set(told.passes) == {""}
                assert set(told.deferred.values()) <= {b""}
            assert await client(wire.ReadDeferred(layout.extents[0].block, file, 0, len(SMALL))) == "EACCES"
            await client.attributes(wire.Write(file, [wire.Piece(1, b"mine")]))

    asyncio.run(scenario())


@pytest.mark.parametrize("starts_anew", [True, False])
def test_what_is_open_outlives_the_secret(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, starts_anew: bool) -> None:
    """Where each step of its replacement starts the namenode anew, as in a swarm, and where the mount has got new
    receipts in its own time."""
    monkeypatch.setattr(open_files, "_RENEW_AFTER_S", 0.0)
    old, new = b"the secret of yesterday", b"the secret of tomorrow"
    cluster = Cluster(tmp_path, 1)
    for server in cluster.servers:
        server.env["DFS_SECRET_FILE"] = str(tmp_path / f"{server.name}.secret")
        Path(server.env["DFS_SECRET_FILE"]).write_bytes(old + b"\n" + new)
    secret = cluster.namenode.env["DFS_SECRET_FILE"]

    def start_anew() -> None:
        cluster.namenode.stop()
        cluster.namenode.start()

    def read_again() -> None:
        os.kill(cluster.namenode.pid, signal.SIGHUP)
        wait_until(lambda: "reloaded what=secrets" in cluster.namenode.log.read_text(), "it has read them")

    async def scenario(token: str) -> None:
        vfs = VFS(cluster.url, "m", Options(1 << 20, DEADLINE_S, token=lambda: token), SYSTEM)
        await vfs.start()
        try:
            directory = (await vfs.lookup(CALLER, ROOT, b"mine")).ino
            _, opened = await vfs.create(CALLER, directory, b"f", 0o644, os.O_RDWR)
            for secrets, step in ((new + b"\n" + old, start_anew if starts_anew else read_again), (new, start_anew)):
                Path(secret).write_bytes(secrets)
                await asyncio.to_thread(step)
                await vfs.write(CALLER, opened.handle, 0, SMALL, append=False)
                await vfs.fsync(opened.handle, data_only=True)
                await vfs._files.renew_receipts()
            await vfs.release(opened.handle)
        finally:
            await vfs.close()

    try:
        cluster.start()
        with HttpNameNode(cluster.url, token=token_from_secret(secret)) as keeper:
            token = keeper.create_token("/mine").token
        asyncio.run(scenario(token))
    finally:
        cluster.stop()


def names(push: Push) -> list[bytes]:
    return [name for _, name in push.names] if isinstance(push, wire.Recall) else []


@pytest.mark.parametrize("limit", [{"path": "/homes/mine"}, {"uid": 1000}], ids=["directory", "user"])
def test_conflicting_writes_are_stored_where_the_token_may_write(make_cluster, limit):
    cluster = make_cluster(1)
    with HttpNameNode(cluster.url, token=make_admin(cluster)) as dfs:
        dfs.mkdir("/homes/mine/work", parents=True)
        dfs.write_bytes("/homes/mine/work/f", SMALL)
        for path in ("/homes/mine", "/homes/mine/work", "/homes/mine/work/f"):
            dfs.chown(path, 1000, 1000)
        token = dfs.create_token(**limit).token

        async def store():
            async with session(cluster.url, token) as client:

                async def request(operation):
                    if isinstance(outcome := await client(operation), str):
                        raise from_code(outcome, "refused")
                    return outcome

                file = await look(request, wire.GetAttr(ROOT))
                for name in (b"homes", b"mine", b"work", b"f"):
                    file = await look(request, wire.Lookup(file.ino, name))
                return [await LostFound(request, "host").new_file("/homes/mine/work/f", file) for _ in range(2)]

        (first, path), (second, other_path) = asyncio.run(store())
        assert path == "/homes/mine/lost+found/host/homes/mine/work/f"
        assert (dfs.stat(path).ino, dfs.stat(other_path).ino) == (first, second)
        assert other_path.startswith("/homes/mine/lost+found")
