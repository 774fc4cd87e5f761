"""Datanodes come, go and fill while blocks are rebalanced. The cluster must end balanced, spread and complete."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final
from unittest.mock import patch

from dfslib.model import BlockId, NodeId, format_block
from dfslib.namenode.blocks.repair import surplus
from dfslib.namenode.blocks.repair.findings import Finding, settle
from dfslib.namenode.blocks.repair.planner import Drop
from dfslib.namenode.cluster.membership.orders import Orders
from dfslib.tree import records
from dfslib.tree.transactions.engine import Txn
from dfslib.wire.balance import BalanceBody
from dfslib.wire.messages import CopyOrder, decode
from tests.simulation.harness.clients import Broken, HttpFiles, MountFiles, Unknown
from tests.simulation.harness.cluster import Cluster, Mount, Server
from tests.simulation.harness.scene import Scene, blocks
from tests.simulation.harness.simulation import Simulation

FILE_BYTES: Final = 96 << 10
"""Large enough for each file to be a block of its own."""
_DISK_FILES: Final = (30, 40, 60)
"""The sizes of disks, in files."""
_SETTINGS: Final = {
    "DFS_SUSPECT_AFTER": "2",
    "DFS_DEAD_AFTER": "6",
    "DFS_GARBAGE_DELAY": "4",
    "DFS_AUTO_SNAPSHOTS": "false",
}
_EVENTS: Final = 4
_SETTLE_S: Final = 300.0
"""After a failed proof, repair and the balancer each wait a minute before they retry, up to three times in a row."""
_NOTICE_S: Final = 3.0
"""The namenode cannot know of a loss or a rename at once."""
_QUIET_S: Final = 8.0


class Capacity:
    def __init__(self, simulation: Simulation, scene: Scene, replication: int) -> None:
        self._chance = simulation.chance("capacity")
        self._scene = scene
        self._world = scene.world
        self._replication = replication
        self._client = HttpFiles(scene.world, 0)
        self._domains: dict[Server, str] = {}
        self._files: dict[str, bytes] = {}
        self._written = 0
        self._copies = 0
        self._changed_s = 0.0
        """When a disk was last lost or renamed."""
        self._on_copy: Callable[[str], None] | None = None

    def add(self) -> None:
        number = len(self._domains)
        datanode = self._scene.cluster.new_datanode(f"datanode{number}", f"10.0.2.{number + 1}")
        datanode.disk.size_bytes = self._chance.choice(_DISK_FILES) * FILE_BYTES
        self._scene.datanodes.append(datanode)
        self._name_domain(datanode)
        datanode.start()

    def _name_domain(self, datanode: Server) -> None:
        self._domains[datanode] = self._chance.choice("abc")
        datanode.set("DFS_FAILURE_DOMAIN", self._domains[datanode])
        self._world.tell(f"{datanode.name} is in domain {self._domains[datanode]}")

    async def run(self) -> None:
        copy = Orders.copy

        def order(orders: Orders, node: str, what: CopyOrder) -> None:
            self._copies += 1
            self._world.tell(f"block {format_block(BlockId(what.block))} is to be copied to {node[:8]}")
            copy(orders, node, what)  # type: ignore[arg-type]
            if self._on_copy is not None:
                self._on_copy(node)

        for _ in range(self._replication + 1):
            self.add()
        await self._scene.until(self._scene.all_alive, "the datanodes join")
        await self._write(self._chance.randint(12, 20))
        mount = Mount(self._world, 0, completes=False)
        await mount.start()
        mounted = MountFiles(self._world, mount)
        await self._read(mounted, list(self._files)[::2])  # the mount caches where blocks are
        with patch.object(Orders, "copy", order), patch.object(surplus, "settle", self._settle_checked):
            self.add()
            for _ in range(_EVENTS):
                self._on_copy = self._kill_soon if self._chance.random() < 0.6 else None
                await asyncio.sleep(self._chance.uniform(1, 7))
                await self._chance.choice([self._add, self._remove, self._fill, self._rename, self._change])()
            self._on_copy = None
            await self._settle()
        await self._read(self._client, list(self._files))
        await self._read(mounted, list(self._files))

    def _settle_checked(self, findings: Sequence[Finding], alive: frozenset[NodeId], txn: Txn) -> list[Drop]:
        """Check each drop against the disks: enough replicas and domains must remain."""
        drops = settle(findings, alive, txn)
        urls = {node.node_id: node.url for node in records.scan_nodes(txn)}
        holders = self._holders()
        for block in {drop.block for drop in drops}:
            before = holders.get(format_block(block), [])
            going = " ".join(urls[drop.node] for drop in drops if drop.block == block)
            after = [node for node in before if f"//{node.process.ip}:" not in going]
            spread = [min(self._replication, len({self._domains[one] for one in nodes})) for nodes in (before, after)]
            is_recent = self._world.loop.time() < self._changed_s + _NOTICE_S
            if not is_recent and (len(after) < self._replication or spread[1] < spread[0]):
                self._world.fail(f"block {format_block(block)} is left on {[node.name for node in after]}")
        return drops

    def _kill_soon(self, _: str) -> None:
        """Kill any server in the middle of a copy, of its verification or of the drop."""
        self._on_copy = None

        def kill() -> None:
            victim = self._chance.choice([self._scene.namenode, self._chance.choice(self._scene.datanodes)])
            if victim.process.is_alive and victim in self._scene.cluster.servers:
                away_s = self._chance.choice((0.5, 0.5, 9.0))
                victim.kill(self._chance.randrange(20), loses_power=self._chance.random() < 0.5, away_s=away_s)

        self._world.later(self._chance.choice((0.02, 0.3, 1.0)) * self._chance.random(), kill)

    async def _add(self) -> None:
        self.add()

    async def _remove(self) -> None:
        """Lose a disk for good. Each block must survive that, unless it has a single replica by policy."""
        if self._replication == 1 or len(self._scene.datanodes) <= self._replication + 1:
            return
        self._on_copy = None
        await asyncio.sleep(1)
        await self._scene.until(self._scene.all_back, "all servers are back")
        lost = self._chance.choice(self._scene.datanodes)
        self._scene.kill(lost, silently=True)
        self._scene.datanodes.remove(lost)
        self._changed_s = self._world.loop.time()
        self.add()
        await asyncio.sleep(8)
        await self._scene.until(self._is_replicated, "the lost replicas are restored", _SETTLE_S, 1)

    async def _fill(self) -> None:
        """Another program takes some of a disk's free space."""
        disk = self._chance.choice(self._scene.datanodes).disk
        assert disk.size_bytes is not None
        taken = int(max(0, disk.size_bytes - disk.foreign_bytes - disk.block_bytes()) * self._chance.uniform(0.3, 1))
        disk.foreign_bytes = min(disk.foreign_bytes + taken, disk.size_bytes // 2)

    async def _rename(self) -> None:
        datanode = self._chance.choice(self._scene.datanodes)
        if datanode.process.is_alive:
            self._name_domain(datanode)
            datanode.kill()
            self._changed_s = self._world.loop.time()

    async def _change(self) -> None:
        for name in self._chance.sample(sorted(self._files), 3):
            del self._files[name]
            with suppress(Unknown):
                await self._client.delete(name)
        await self._scene.until(self._scene.all_back, "all servers are back")
        await self._write(4)

    async def _write(self, count: int) -> None:
        for _ in range(count):
            self._written += 1
            name, data = f"f{self._written}", self._chance.randbytes(FILE_BYTES - self._chance.randrange(20_000))
            with suppress(Unknown):
                await self._client.put(name, data)
                self._files[name] = data

    async def _read(self, files: HttpFiles | MountFiles, names: list[str]) -> None:
        for name in names:
            if await files.get(name) != self._files[name]:
                raise Broken(f"{files.name} read wrong bytes from {name}")

    async def _settle(self) -> None:
        await asyncio.sleep(2)
        end_s = self._world.loop.time() + _SETTLE_S
        while True:
            copies, fault = self._copies, await self._fault()
            await asyncio.sleep(1 if fault else _QUIET_S)
            if not fault and copies == self._copies and not await self._fault():
                return
            if self._world.loop.time() > end_s:
                raise Broken(f"the cluster does not settle: {fault or 'blocks keep moving'}")

    def _holders(self) -> dict[str, list[Server]]:
        """Return the datanodes of each block, as found on their disks."""
        found: dict[str, list[Server]] = {}
        for datanode in self._scene.datanodes:
            for block in blocks(datanode):
                found.setdefault(block, []).append(datanode)
        return found

    async def _is_replicated(self) -> bool:
        """Misplaced blocks do not count, since a domain may be full. `_fault` judges them."""
        if not await self._scene.all_back():
            return False
        return all(problem.kind == "misplaced" for problem in (await self._scene.check()).problems)

    async def _fault(self) -> str:
        """Return what is still wrong, judged by the disks."""
        if not await self._scene.all_back():
            return "a server is away"
        holders, datanodes = self._holders(), self._scene.datanodes
        if (counts := Counter(map(len, holders.values()))).keys() != {self._replication}:
            return f"blocks by number of replicas: {counts}"
        for block, nodes in holders.items():
            used = {self._domains[node] for node in nodes}
            roomy = {self._domains[node] for node in datanodes if _free(node) > 2 * FILE_BYTES}
            if len(used) < self._replication and roomy - used:
                return f"block {block} is only in {used}"
        balance = decode((await self._scene.call("GET", "/cluster/balance")).body, BalanceBody)
        self._world.tell(f"{balance.state} after {balance.moved_blocks} moves")
        for block, nodes in holders.items():
            if move := self._useful_move(nodes):
                return f"block {block} could move {move}; {balance}"
        return "" if balance.state in ("balanced", "limited") else f"{balance}"

    def _useful_move(self, nodes: list[Server]) -> str:
        """Describe a move across more than 10 points that the domains allow, with a margin for rounding."""
        for source in nodes:
            for target in self._scene.datanodes:
                after = {self._domains[target if node is source else node] for node in nodes}
                spread = min(self._replication, len({self._domains[node] for node in (*nodes, target)}))
                fits = _free(target) > 2 * FILE_BYTES
                if target not in nodes and fits and len(after) >= spread and _level(source) - _level(target) > 0.11:
                    return f"from {source.name} to {target.name}"
        return ""


def _free(datanode: Server) -> int:
    assert datanode.disk.size_bytes is not None
    return max(0, datanode.disk.size_bytes - datanode.disk.foreign_bytes - datanode.disk.block_bytes())


def _level(datanode: Server) -> float:
    used = datanode.disk.block_bytes()
    return used / (used + _free(datanode))


async def change_capacity(simulation: Simulation) -> None:
    replication = simulation.chance("replication").choice((1, 2, 2, 3))
    settings = {**_SETTINGS, "DFS_REPLICATION": str(replication), "DFS_BALANCE_RATE": "512KiB"}
    scene = Scene(simulation.world, Cluster(simulation.world, 1, 0, (), settings))
    scene.namenode.start()
    await Capacity(simulation, scene, replication).run()
