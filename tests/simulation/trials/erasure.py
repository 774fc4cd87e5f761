"""Erasure coding under faults. Every file must stay readable, and the disks must end with exactly what is needed."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final
from unittest.mock import patch

import aiohttp

from dfslib.errors import InvalidArgument
from dfslib.namenode.blocks.erasure import survey
from dfslib.namenode.blocks.erasure.decoder import Decoder
from dfslib.namenode.blocks.erasure.encoder import Encoder
from dfslib.transfer.block_file import Footer, decode_footer
from dfslib.wire.erasure import ErasureBody
from dfslib.wire.messages import decode
from dfslib.wire.stripes import Scheme, Stripe, find_label
from tests.simulation.harness.clients import Broken, HttpFiles, MountFiles, Unknown
from tests.simulation.harness.cluster import Cluster, Mount, Server
from tests.simulation.harness.scene import Scene, blocks
from tests.simulation.harness.simulation import Simulation

BLOCK_BYTES_MIN: Final = 128 << 10
"""Replaces the real minimum, so that a simulated cluster holds many stripes."""
SETTINGS: Final = {
    "DFS_REPLICATION": "3",
    "DFS_SUSPECT_AFTER": "2",
    "DFS_DEAD_AFTER": "6",
    "DFS_GARBAGE_DELAY": "4",
    "DFS_AUTO_SNAPSHOTS": "false",
}
_EVENTS: Final = 7
_SETTLE_S: Final = 400.0


async def begin(scene: Scene, domains: str) -> None:
    """Start one datanode in each of the failure domains, which are single letters."""
    survey.BLOCK_BYTES_MIN = BLOCK_BYTES_MIN  # each simulation has its own process
    for domain in domains:
        add_datanode(scene, domain)
    await scene.until(scene.all_alive, "the datanodes join")


def add_datanode(scene: Scene, domain: str) -> Server:
    number = max((int(one.name.removeprefix("datanode")) + 1 for one in scene.datanodes), default=0)
    datanode = scene.cluster.new_datanode(f"datanode{number}", f"10.0.2.{number + 1}")
    datanode.set("DFS_FAILURE_DOMAIN", domain)
    scene.datanodes.append(datanode)
    datanode.start()
    return datanode


async def status(scene: Scene) -> ErasureBody:
    return decode((await scene.call("GET", "/erasure")).body, ErasureBody)


def stripes_on_disk(scene: Scene) -> dict[Stripe, dict[int, list[Server]]]:
    """Return the datanodes that hold each shard, by the labels in the shards' footers."""
    found: dict[Stripe, dict[int, list[Server]]] = {}
    for datanode in scene.datanodes:
        for name, path in blocks(datanode).items():
            content = path.read_bytes()
            footer = decode_footer(int(name, 16), content, len(content))  # type: ignore[arg-type]
            assert isinstance(footer, Footer)
            if (stripe := find_label(footer.block, footer.origins)) is not None:
                found.setdefault(stripe, {}).setdefault(stripe.shards.index(footer.block), []).append(datanode)
    return found


async def unsettled(scene: Scene, replication: int = 3) -> str:
    """Return what background work is left, or which blocks are missing or leaked."""
    try:
        if not await scene.all_back():
            return "a server is away"
        state, cluster, fsck = await status(scene), await scene.status(), await scene.check()
    except (aiohttp.ClientError, InvalidArgument):
        return "no answer"
    if not state.counted or state.waiting_bytes or state.decoding_bytes or cluster.garbage_blocks:
        return f"{state}, {cluster.garbage_blocks} garbage blocks"
    if not fsck.healthy:
        return f"{fsck.problems[:3]}"
    stripes = [shards for stripe, shards in stripes_on_disk(scene).items() if len(stripe.shards) - 1 in shards]
    count, files = sum(map(len, stripes)), sum(len(blocks(one)) for one in scene.datanodes)
    if len(stripes) != state.stripes or files != count + replication * (fsck.blocks - count):
        return f"{files} files hold {fsck.blocks} blocks, and {len(stripes)} of {state.stripes} stripes"
    return ""


async def settle(scene: Scene, replication: int = 3) -> None:
    """Wait until nothing is left to do, for longer than the pause between two surveys."""
    end_s, quiet = scene.world.loop.time() + _SETTLE_S, 0
    while quiet < 3:
        await asyncio.sleep(2)
        quiet = 0 if (reason := await unsettled(scene, replication)) else quiet + 1
        if reason and scene.world.loop.time() > end_s:
            raise Broken(f"the cluster does not settle: {reason}")


class _Trial:
    def __init__(self, simulation: Simulation, scene: Scene, scheme: Scheme) -> None:
        self._chance = simulation.chance("erasure")
        self._scene = scene
        self._world = scene.world
        self._scheme = scheme
        self._client = HttpFiles(scene.world, 0)
        self._files: dict[str, bytes] = {}
        self._written = 0
        self._snapshots: dict[str, bytes] = {}
        self._is_enabled = False
        self._kills = 0
        """How many of the next steps of encoding and decoding are followed by a kill."""

    async def run(self) -> None:
        await begin(self._scene, "abcdefg"[: self._scheme.width + self._chance.randrange(2)])
        for name in ("cold", "hot"):
            assert (await self._scene.call("POST", f"/fs/{name}?op=mkdir")).status == 201
        mount = Mount(self._world, 0, completes=False)
        await mount.start()
        self._mounted = MountFiles(self._world, mount)
        await self._write()
        await self._read(self._mounted)  # the mount caches layouts from before the encoding
        with (
            patch.object(Encoder, "_write_shards", self._killing(Encoder._write_shards)),
            patch.object(Decoder, "_begin", self._killing(Decoder._begin)),
            patch.object(Decoder, "_finish", self._killing(Decoder._finish)),
        ):
            events = [self._write, self._switch, self._change, self._change, self._lose_shards, self._hang]
            events += [self._replace, self._snapshot]
            for event in [self._switch, *self._chance.choices(events, k=_EVENTS)]:
                await self._scene.until(self._scene.all_back, "all servers are back")
                self._kills = self._chance.randrange(3)
                self._world.tell(f"next: {event.__name__}")
                await event()
                await asyncio.sleep(self._chance.uniform(0, 6))
            self._kills = 0
            await self._settle()
        await self._read(self._client)
        await self._read(self._mounted)
        for name, data in self._snapshots.items():
            if await self._client.get(name) != data:
                raise Broken(f"wrong bytes in {name}")
        if not self._is_enabled and (await status(self._scene)).stripes:
            raise Broken("stripes are left although no directory has a policy")

    def _killing(self, step: Callable[..., Any]) -> Callable[..., Any]:
        def kill() -> None:
            victim = self._chance.choice([self._scene.namenode, self._chance.choice(self._scene.datanodes)])
            if victim.process.is_alive:
                away_s, loses_power = self._chance.choice((0.5, 0.5, 9.0)), self._chance.random() < 0.5
                victim.kill(self._chance.randrange(60), loses_power=loses_power, away_s=away_s)

        def run(*arguments: Any) -> Any:
            if self._kills:
                self._kills -= 1
                self._world.later(self._chance.choice((0.0, 0.01, 0.1)) * self._chance.random(), kill)
            return step(*arguments)

        return run

    async def _settle(self) -> None:
        self._kills = 0
        for datanode in self._scene.datanodes:
            datanode.set("DFS_SCRUB_EVERY", "60")  # each pass ends with a block report, which finds leftover shards
            if datanode.process.is_alive:
                datanode.terminate()
        await settle(self._scene)

    async def _write(self) -> None:
        for _ in range(self._chance.randint(3, 6)):
            self._written += 1
            size = self._chance.choice((30_000, 70_000, BLOCK_BYTES_MIN)) + self._chance.randrange(50_000)
            name, data = f"cold/f{self._written}", self._chance.randbytes(size)
            with suppress(Unknown):
                await self._client.put(name, data)
                self._files[name] = data

    async def _switch(self) -> None:
        query = "" if self._is_enabled else f"scheme={self._scheme}&after_s=0&force=true"
        with suppress(Unknown):
            await self._client.ask("DELETE" if self._is_enabled else "PUT", "erasure/cold", query, top="")
        await self._scene.until(self._scene.all_back, "all servers are back")
        self._is_enabled = bool((await status(self._scene)).policies)

    async def _change(self) -> None:
        """Delete, append to, move and copy a file each. A file is forgotten if the outcome is unknown."""
        for action, name in enumerate(self._chance.sample(sorted(self._files), min(4, len(self._files)))):
            data, self._written = self._files.pop(name), self._written + 1
            other = f"{self._chance.choice(('cold', 'hot'))}/f{self._written}"
            with suppress(Unknown):
                if action == 0:
                    await self._client.append(name, tail := self._chance.randbytes(5000))
                    self._files[name] = data + tail
                elif action == 1:
                    await self._client.rename(name, other)
                    self._files[other] = data
                elif action == 2:
                    self._files[name] = data
                    await self._client.ask("POST", name, f"op=copy&to=/{other}")
                    self._files[other] = data
                else:
                    await self._client.delete(name)

    async def _lose_shards(self) -> None:
        """Delete as many shards of each stripe as it can lose."""
        await self._settle()
        for stripe, shards in stripes_on_disk(self._scene).items():
            if len(shards) == len(stripe.shards):
                for index in self._chance.sample(sorted(shards), stripe.scheme.parity):
                    blocks(shards[index][0])[f"{stripe.shards[index]:016x}"].unlink()
        await self._read(self._chance.choice([self._client, self._mounted]))
        await self._settle()

    async def _replace(self) -> None:
        """Lose a datanode for good, and add one in a new failure domain."""
        await self._settle()
        lost = self._chance.choice(self._scene.datanodes)
        self._written += 1
        add_datanode(self._scene, f"new{self._written}")
        self._scene.kill(lost, silently=True)
        self._scene.datanodes.remove(lost)
        await self._read(self._mounted)
        await asyncio.sleep(8)
        await self._settle()

    async def _snapshot(self) -> None:
        self._written += 1
        with suppress(Unknown):
            if (await self._client.ask("POST", "snapshots/", f"name=s{self._written}", top=""))[0] == 201:
                self._snapshots |= {f".snapshots/s{self._written}/{name}": data for name, data in self._files.items()}

    async def _hang(self) -> None:
        await self._settle()
        paused = self._chance.sample(self._scene.datanodes, self._scheme.parity)
        for datanode in paused:
            datanode.process.pause()
        await self._read(self._mounted)
        await asyncio.sleep(self._chance.uniform(0, 10))
        for datanode in paused:
            datanode.process.resume()

    async def _read(self, files: HttpFiles | MountFiles) -> None:
        for name, data in self._files.items():
            try:
                found = await files.get(name)
            except Unknown as error:
                raise Broken(f"{files.name} cannot read {name}: {error}") from error
            if found != data:
                raise Broken(f"{files.name} read wrong bytes from {name}")


async def code_cold_data(simulation: Simulation) -> None:
    scheme = simulation.chance("scheme").choice((Scheme(2, 1), Scheme(3, 2), Scheme(4, 2)))
    scene = Scene(simulation.world, Cluster(simulation.world, 1, 0, (), SETTINGS))
    scene.namenode.start()
    await _Trial(simulation, scene, scheme).run()
