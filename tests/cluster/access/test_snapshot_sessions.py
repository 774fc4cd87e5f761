"""Sessions that name inodes of snapshots by made-up numbers learn nothing outside their tokens, and change nothing."""

from __future__ import annotations

import asyncio
import itertools
import random

import pytest

from dfslib.model import FIRST_SNAPSHOT_INODE, SNAPSHOTS, FileType, InodeId, is_in_snapshot
from dfslib.namenode.history.snapshots import numbers
from dfslib.wire import session as wire
from dfslib.wire.answers import attrs_in
from dfslib.wire.open_modes import OpenMode
from tests.cluster.access.test_bound_sessions import operations, session
from tests.cluster.harness.admin_token import administering

SECRET = b"SECRET"
NAMES = (SNAPSHOTS, b"s", b"t", b"mine", b"moved", b"closed", b"small", b"secret")


@pytest.fixture(scope="module")
def keeper(cluster):
    """Secrets were in directories that have since been moved into /mine, opened up or removed."""
    with administering(cluster) as dfs:
        for directory in ("/closed/moved", "/closed/opened/below", "/closed/removed", "/mine/sub"):
            dfs.mkdir(directory, parents=True)
        dfs.chmod("/closed", 0o700)
        dfs.write_bytes("/mine/small", b"mine")
        secrets = [f"/closed/{one}/secret" for one in (".", "moved", "opened/below", "removed")]
        for path in secrets:
            dfs.write_bytes(path, SECRET)
        dfs.create_snapshot("/", "s")
        dfs.create_snapshot("/closed/removed", "t")
        for path in secrets:
            dfs.rm(path)
        dfs.rmdir("/closed/removed")
        dfs.mv("/closed/moved", "/mine/moved")
        dfs.chmod("/closed", 0o755)
        dfs.create_snapshot("/mine", "t")
        yield dfs


def made_up(last):
    aliases = itertools.product((0, 1, 2, 3, 4), (0, 1, 2, 3, numbers.LEVEL_MAX), range(last + 2))
    shadows = range(FIRST_SNAPSHOT_INODE, FIRST_SNAPSHOT_INODE + 6)
    return [*itertools.starmap(numbers.join, aliases), *map(InodeId, shadows)]


def reads(ino):
    yield from (wire.GetAttr(ino), wire.Resolve(ino), wire.ReadDirectory(ino, b"", 100, files=True), wire.Open(ino))
    yield from (wire.GetLayout(ino, 0, 100), wire.ListXattrs(ino), wire.Close(ino))
    yield from (wire.Lookup(ino, name, file=True) for name in NAMES)


@pytest.mark.parametrize("scope", [{"path": "/mine"}, {"uid": 1234}, {}])
def test_made_up_numbers(cluster, keeper, scope):
    inodes = made_up(keeper.stat("/mine/small").ino + 4)

    async def run():
        sizes = set()
        async with session(cluster.url, keeper.create_token(**scope).token) as client:
            for ino in inodes:
                requests = list(reads(ino))
                for request, seq in [(one, await client.send(one)) for one in requests]:
                    found = await client.answer(seq)
                    assert found != "EIO", request
                    sizes.update(attr.size for attr in attrs_in(found) if attr.type is FileType.FILE)
                    if isinstance(found, wire.Layout):
                        sizes.add(found.size)
            assert sizes == ({len(b"mine")} if scope else {len(b"mine"), len(SECRET)})
            old = InodeId(keeper.stat("/mine/.snapshots/s/small").ino)
            assert await client(wire.Open(old, open_mode=OpenMode.WRITE)) == "EROFS"
            own = [InodeId(keeper.stat(f"/mine/.snapshots/{one}").ino) for one in ("", "s", "s/small", "t/sub")]
            for request in itertools.islice(operations(own, random.Random(1).sample(inodes, 50), [1]), 1500):
                found = await client(request)
                assert found != "EIO", request
                if isinstance(request, wire.Create | wire.Link | wire.Unlink | wire.Rename | wire.Write | wire.Punch):
                    assert all(is_in_snapshot(attr.ino) for attr in attrs_in(found)), request

    asyncio.run(run())
    assert keeper.read_bytes("/mine/.snapshots/s/small") == b"mine"
    assert "Traceback" not in cluster.logs()
