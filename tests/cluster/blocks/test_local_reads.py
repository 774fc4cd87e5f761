"""Two mounts read the same files while datanodes and their disks fail: one from the disks themselves, one over HTTP."""

from __future__ import annotations

import asyncio
import os
import random
from collections.abc import Callable, Coroutine
from pathlib import Path

import pytest

from dfslib.model import ROOT
from dfslib.mount.vfs import VFS
from dfslib.runtime.system import SYSTEM
from dfslib.vfs.filesystem import AttrUpdate, Handle
from dfslib.vfs.options import Options
from tests.cluster.harness.real_cluster import LOCAL_SOCKETS, Cluster, MakeCluster, Server
from tests.cluster.harness.vfs_and_directory import CALLER, OWNER, Silent, remote
from tests.deadline import until
from tests.stale import again_where_stale

NAMES = (b"a", b"b", b"c")
LONG = 3 << 20
STEPS = 40


def sent(cluster: Cluster) -> float:
    """Bytes that datanodes have given over HTTP."""
    return sum(server.metric("dfs_datanode_sent_bytes_total") for server in cluster.datanodes)


class Trial:
    """What the files are to hold, and what happens to them."""

    def __init__(self, cluster: Cluster, chance: random.Random, mounts: list[VFS]) -> None:
        self.cluster = cluster
        self.chance = chance
        self.mounts = mounts
        self.files: dict[bytes, bytearray] = {}
        self.down: Server | None = None
        self.harmed: set[Path] = set()

    async def opened(self, vfs: VFS, name: bytes, flags: int) -> Handle:
        async def by_name() -> Handle:
            return (await vfs.open(CALLER, (await vfs.lookup(CALLER, ROOT, name)).ino, flags)).handle

        if name in self.files:
            return await again_where_stale(by_name)
        self.files[name] = bytearray()
        return (await vfs.create(CALLER, ROOT, name, 0o644, flags | os.O_CREAT))[1].handle

    async def write(self, *, append: bool = False) -> None:
        vfs, name = self.chance.choice(self.mounts), self.chance.choice(NAMES)
        handle = await self.opened(vfs, name, os.O_RDWR)
        data = self.files[name]
        at = len(data) if append else self.chance.randint(0, len(data))
        new = self.chance.randbytes(self.chance.choice([10, 5000, 200_000, LONG]))
        await vfs.write(CALLER, handle, at, new, append=append)
        data[at : at + len(new)] = new
        await vfs.fsync(handle, data_only=True)
        await vfs.flush(handle, OWNER)
        await vfs.release(handle)

    async def append(self) -> None:
        await self.write(append=True)

    async def truncate(self) -> None:
        if self.files:
            name = self.chance.choice(list(self.files))
            size = self.chance.randint(0, len(self.files[name]))
            vfs = self.chance.choice(self.mounts)

            async def cut() -> None:
                await vfs.setattr(CALLER, (await vfs.lookup(CALLER, ROOT, name)).ino, AttrUpdate(size=size), None)

            assert await remote(cut) is None
            del self.files[name][size:]

    async def rename_over(self) -> None:
        if len(self.files) > 1:
            name, over = self.chance.sample(list(self.files), 2)
            await self.chance.choice(self.mounts).rename(CALLER, ROOT, name, ROOT, over, 0)
            self.files[over] = self.files.pop(name)

    async def harm(self) -> None:
        """The disk of one datanode changes some bytes of one block, or loses it. The two others have that block
        as it was written: one of them may be away."""
        roots = [Path(server.env["DFS_FS_ROOT"]) for server in self.cluster.datanodes]
        held = [{path.relative_to(root) for path in root.glob("blocks/*/*")} for root in roots]
        blocks = sorted(set.intersection(*held) - self.harmed)
        if not blocks:
            return
        block = self.chance.choice(blocks)
        self.harmed.add(block)
        path = self.chance.choice(roots) / block
        try:
            if self.chance.random() < 0.3:
                path.unlink()
                return
            with path.open("r+b") as file:
                file.seek(self.chance.randrange(path.stat().st_size))
                file.write(b"damaged")
        except FileNotFoundError:
            return  # it was deleted meanwhile

    async def stop_or_start(self) -> None:
        """One datanode at a time is away: it ended, was killed, or hangs."""
        if self.down is not None:
            server, self.down = self.down, None
            server.resume() if server.running() else server.start()
            await asyncio.to_thread(self.cluster.wait_alive)
            return
        self.down = self.chance.choice(self.cluster.datanodes)
        await asyncio.to_thread(self.chance.choice([self.down.stop, self.down.kill, self.down.pause]))

    async def compare(self) -> None:
        for name, data in self.files.items():
            for vfs in self.mounts:
                handle = await self.opened(vfs, name, os.O_RDONLY)
                for start, end in self.ranges(len(data)):
                    assert await read(vfs, handle, start, end - start) == data[start:end], (name, start, end)
                await vfs.release(handle)

    def ranges(self, size: int) -> list[tuple[int, int]]:
        """In order, and here and there."""
        whole = [(start, min(size, start + (1 << 20))) for start in range(0, size, 1 << 20)]
        return whole + [(start, min(size, start + 4096)) for start in self.chance.choices(range(size + 1), k=5)]


async def read(vfs: VFS, handle: Handle, offset: int, size: int) -> bytes:
    """As the kernel's binding does."""
    loop = asyncio.get_running_loop()
    found: asyncio.Future[object] = loop.create_future()

    def done(data: object) -> None:
        kept = data if data is None or isinstance(data, Exception) else bytes(data)  # type: ignore[call-overload]
        loop.call_soon_threadsafe(found.set_result, kept)

    if vfs.begin_read(handle, offset, size, done) and (data := await found) is not None:
        assert isinstance(data, bytes), data
        return data
    return b"".join(await vfs.read(handle, offset, size))


async def with_mounts(
    cluster: Cluster, test: Callable[[list[VFS]], Coroutine[None, None, None]], sockets: Path = LOCAL_SOCKETS
) -> None:
    mounts = [
        VFS(cluster.url, f"test{number}", Options(8 << 20, 20.0, local_folders=folders), SYSTEM)
        for number, folders in enumerate(((sockets,), ()))
    ]
    for vfs in mounts:
        vfs.attach(Silent())
        await vfs.start()
    try:
        await test(mounts)
    finally:
        for vfs in mounts:
            await vfs.close()


def test_both_read_the_same_whatever_happens_to_datanodes_and_disks(make_cluster: MakeCluster) -> None:
    seed = int.from_bytes(os.urandom(4), "big")
    print(f"seed={seed}")
    chance = random.Random(seed)
    cluster = make_cluster(3)

    async def test(mounts: list[VFS]) -> None:
        trial = Trial(cluster, chance, mounts)
        await trial.write()
        steps = [trial.write, trial.write, trial.append, trial.truncate, trial.rename_over, trial.harm]
        for number in range(STEPS):
            step = trial.stop_or_start if number % 10 == 5 else chance.choice(steps)
            print(step.__name__)
            await step()
            await trial.compare()
        if trial.down is not None:
            await trial.stop_or_start()

    asyncio.run(with_mounts(cluster, test))


def test_what_a_mount_writes_is_on_the_datanode_of_its_host(
    make_cluster: MakeCluster, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO", "dfs.datanodes")
    cluster = make_cluster(3, DFS_REPLICATION="1")
    near = cluster.datanodes[0]
    near.stop()
    near.env["DFS_LOCAL_SOCKET"] = str(tmp_path / "sockets")
    near.start()
    cluster.wait_alive()
    names = [b"%d" % number for number in range(12)]

    async def test(mounts: list[VFS]) -> None:
        here, trial = mounts[0], Trial(cluster, random.Random(1), mounts)
        await until(lambda: "short-circuit reads enabled" in caplog.text)
        for name in names:
            handle = await trial.opened(here, name, os.O_RDWR)
            await here.write(CALLER, handle, 0, bytes(200_000), append=False)
            await here.fsync(handle, data_only=True)

    asyncio.run(with_mounts(cluster, test, tmp_path / "sockets"))
    assert near.metric("dfs_datanode_received_blocks_total") == len(names)


def test_nothing_is_read_over_http_where_the_disk_has_it(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(1)

    async def test(mounts: list[VFS]) -> None:
        trial = Trial(cluster, random.Random(1), mounts)
        here, far = mounts
        handle = await trial.opened(far, b"a", os.O_RDWR)
        data = random.Random(1).randbytes(20 << 20)
        await far.write(CALLER, handle, 0, data, append=False)
        await far.fsync(handle, data_only=True)
        before = sent(cluster)
        handle = await trial.opened(here, b"a", os.O_RDONLY)
        for start in range(0, len(data), 1 << 20):
            assert await read(here, handle, start, 1 << 20) == data[start : start + (1 << 20)]
        assert sent(cluster) == before

    asyncio.run(with_mounts(cluster, test))
