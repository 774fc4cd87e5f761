"""What a session with a bound token must not get by requests that no mount makes: each was found to be possible."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from typing import NamedTuple

import pytest
from msgspec.structs import replace

from dfslib.client.namenode import HttpNameNode
from dfslib.model import ROOT, BlockRef, Extent, FileType, InodeId
from dfslib.wire import session as wire
from tests.cluster.access.test_bound_sessions import session
from tests.cluster.api.test_sessions import Client
from tests.cluster.harness.admin_token import administering
from tests.cluster.harness.plain_http import call
from tests.cluster.harness.real_cluster import Cluster


class Tree(NamedTuple):
    url: str
    keeper: HttpNameNode

    def ino(self, path: str) -> InodeId:
        return InodeId(self.keeper.stat(path).ino)

    def attack(self, token: str, work: Callable[[Client], Awaitable[None]]) -> None:
        async def run() -> None:
            async with session(self.url, token) as client:
                await work(client)

        asyncio.run(run())


@pytest.fixture(scope="module")
def tree(cluster: Cluster) -> Iterator[Tree]:
    """All of it is root's."""
    with administering(cluster) as keeper:
        for path, mode in (("/a", 0o755), ("/home", 0o700), ("/home/all", 0o777), ("/all", 0o777)):
            keeper.mkdir(path)
            keeper.chmod(path, mode)
        for path, mode in (("/a/own", 0o644), ("/home/all/diary", 0o666), ("/setuid", 0o4700)):
            keeper.write_bytes(path, b"bytes")
            keeper.chmod(path, mode)
        yield Tree(cluster.url, keeper)


def test_to_close_a_file_less_than_not_at_all_does_not_open_it(tree: Tree) -> None:
    foreign = tree.ino("/setuid")

    async def work(client: Client) -> None:
        await client.send(wire.Close(foreign, -1))
        await client.close()
        await client.connect()
        assert await client(wire.GetAttr(foreign)) == "ENOENT"

    tree.attack(tree.keeper.create_token("/a").token, work)


def test_to_repeat_the_request_of_another_tells_nothing_of_his_file(tree: Tree) -> None:
    shown = {"Authorization": f"Bearer {tree.keeper.create_token().token}", "X_DFS_Request_Id": "job-1"}
    assert call(tree.url, "PUT", "/fs/all/foreign", b"bytes", **shown).status == 201

    async def work(client: Client) -> None:
        own = (await client.attributes(wire.Lookup(tree.ino("/a"), b"own"))).attr.ino
        assert (await client.attributes(wire.Write(own, [wire.Piece(0, b"x")], repeats=["job-1"]))).attr.ino == own

    tree.attack(tree.keeper.create_token("/a").token, work)


def test_names_below_a_directory_that_a_user_may_not_search_are_not_there(tree: Tree) -> None:
    below = tree.ino("/home/all")

    async def work(client: Client) -> None:
        opening = wire.Create(below, b"diary", FileType.FILE, 0o644, 0, 0, exclusive=False, open=True)
        for request in (wire.Lookup(below, b"diary"), opening, wire.Unlink(below, b"diary")):
            assert await client(request) == "ENOENT"

    token = tree.keeper.create_token(uid=1000).token
    tree.attack(token, work)
    for path in ("/home/none", "/home/all/diary"):
        assert call(tree.url, "POST", f"/fs{path}?op=copy&to=/all/copy", Authorization=f"Bearer {token}").status == 403


def test_a_user_neither_locks_nor_changes_a_file_that_he_may_not_open(tree: Tree) -> None:
    before = tree.keeper.stat("/setuid")

    async def work(client: Client) -> None:
        ino = (await client.attributes(wire.Lookup(ROOT, b"setuid"))).attr.ino
        assert await client(wire.SetAttr(ino, kill_privileges=True)) == "EPERM"
        assert await client(wire.SetLock(ino, 1, 1, 0, wire.LOCK_END)) == "EACCES"
        await client(wire.NoteAccess([(ino, 5)]))

    tree.attack(tree.keeper.create_token(uid=1000).token, work)
    assert tree.keeper.stat("/setuid") == before


def test_a_user_goes_on_with_the_locks_of_a_file_that_he_has_opened(tree: Tree) -> None:
    """Whatever becomes of its mode and its name."""
    tree.keeper.write_bytes("/all/lock", b"")
    tree.keeper.chmod("/all/lock", 0o666)

    async def work(client: Client) -> None:
        ino = (await client.attributes(wire.Lookup(tree.ino("/all"), b"lock"))).attr.ino
        await client.attributes(wire.Open(ino))
        await asyncio.to_thread(tree.keeper.chmod, "/all/lock", 0o600)
        lock, unlock = (wire.SetLock(ino, 1, kind, 0, wire.LOCK_END) for kind in (1, 2))
        for request in (lock, wire.Unlink(tree.ino("/all"), b"lock"), wire.Close(ino), unlock):
            assert isinstance(await client(request), wire.Done), request

    tree.attack(tree.keeper.create_token(uid=1000).token, work)


def test_numbers_that_no_block_and_no_inode_has_are_refused(tree: Tree) -> None:
    async def work(client: Client) -> None:
        ino = (await client.attributes(wire.Lookup(tree.ino("/a"), b"own"))).attr.ino
        grants = await client(wire.Allocate(ino))
        assert isinstance(grants, wire.BlockGrants)
        block, node = grants.grants[0].block, grants.grants[0].targets[0].node
        right, extent = BlockRef(block, 100, 0, (node,)), Extent(0, 100, block)
        wrong = ([replace(right, size=1 << 39)], [replace(right, nodes=(node, node))], [replace(right, size=1), right])
        requests: tuple[wire.Operation, ...] = (
            *(wire.Commit(ino, [extent], blocks) for blocks in wrong),
            wire.Commit(ino, [extent] * 40_000, [right]),
            wire.Write(ino, [wire.Piece(0, b"x")] * 40_000),
            wire.Create(tree.ino("/a"), b"new", FileType.FILE, 0o644, -1, 0),
            wire.Create(tree.ino("/a"), b"new", FileType.FIFO, 0o644, 0, 0, rdev=1 << 40),
        )
        for request in requests:
            assert await client(request) == "EINVAL", type(request)

    tree.attack(tree.keeper.create_token("/a").token, work)
