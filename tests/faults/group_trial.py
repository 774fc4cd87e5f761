"""One trial of a group of namenodes: clients work while the namenodes are killed, paused and cut off, their disks are
filled or fail, and their clocks jump; then all is mended, and everything is looked at.

Reads go to any member, also to one that wrongly believes to lead: what it answers has to be the newest.
"""

from __future__ import annotations

import random
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final, NamedTuple

import requests

from dfslib.namenode.store.follower import FollowerStore
from dfslib.runtime.system import DISK, EXECUTOR
from dfslib.tree.transactions.history import Relation, relate_history
from http_client import HttpNameNode
from tests.cluster.harness.group import Group
from tests.cluster.harness.real_cluster import Server, wait_until
from tests.deadline import DEADLINE_S
from tests.faults.checker import Client, Violation
from tests.faults.network import AVAILABLE as NETWORKS
from tests.faults.network import Network, Ways
from tests.faults.small_disk import AVAILABLE as DISKS
from tests.faults.small_disk import SmallDisk
from tests.faults.wall_clock import AVAILABLE as CLOCKS
from tests.faults.wall_clock import WallClock

CLIENTS: Final = 4
_OPERATIONS_MIN: Final = 20
_TIMEOUT_S: Final = 20.0
_READ_S: Final = 3.0
_HEAL_S: Final = 3 * DEADLINE_S


class AnyMember:
    """Changes by whoever answers, reads by one member or another. See `Files`."""

    def __init__(self, group: Group, chance: random.Random) -> None:
        self._all = HttpNameNode(group.url, timeout_s=_TIMEOUT_S)
        self._members = [HttpNameNode(server.url, timeout_s=_READ_S) for server in group.namenodes]
        self._random = chance
        self.mkdir, self.tee, self.append, self.truncate = (
            self._all.mkdir, self._all.tee, self._all.append, self._all.truncate,
        )  # fmt: skip
        self.rm, self.mv, self.cp = self._all.rm, self._all.mv, self._all.cp

    def cat(self, path: str) -> bytes:
        return self._random.choice([self._all, *self._members]).cat(path)

    def close(self) -> None:
        for client in (self._all, *self._members):
            client.close()


class Means(NamedTuple):
    """What not every machine and user can do."""

    network: Network | None
    disks: Sequence[SmallDisk]
    clocks: Sequence[WallClock]


class Stage:
    def __init__(self, group: Group, means: Means, seed: int) -> None:
        self.group = group
        self.means = means
        self.random = random.Random(f"group-{seed}")
        self._begun_s = time.monotonic()

    def say(self, what: str, servers: Sequence[Server]) -> None:
        names = ", ".join(server.name for server in servers)
        print(f"{time.monotonic() - self._begun_s:6.1f} s  {what} {names}", flush=True)

    def wait(self, longest_s: float) -> None:
        threading.Event().wait(self.random.uniform(0, longest_s))

    def leader(self) -> list[Server]:
        return [self.group.leader()]

    def one(self) -> list[Server]:
        """The one that leads as often as not: that is where most can go wrong."""
        return self.leader() if self.random.random() < 0.5 else [self.random.choice(self.group.namenodes)]


Harm = Callable[[Stage], None]


class Plan(NamedTuple):
    """What is done to a group, and how the trial knows that the group has got over it."""

    harms: Sequence[Harm]
    is_whole: Callable[[], bool]


def kill(stage: Stage) -> None:
    _kill(stage, stage.one())


def kill_most(stage: Stage) -> None:
    _kill(stage, stage.random.sample(stage.group.namenodes, 2))


def kill_all(stage: Stage) -> None:
    _kill(stage, stage.group.namenodes)


def _kill(stage: Stage, servers: Sequence[Server]) -> None:
    stage.say("kill", servers)
    for server in servers:
        server.kill()
    stage.wait(3)
    for server in servers:
        server.start()


def terminate(stage: Stage) -> None:
    (server,) = stage.one()
    stage.say("terminate", [server])
    assert server.stop() == 0
    stage.wait(2)
    server.start()


def pause(stage: Stage) -> None:
    """For longer than any lease."""
    (server,) = stage.one()
    stage.say("pause", [server])
    server.pause()
    try:
        stage.wait(8)
    finally:
        server.resume()


def cut_off(stage: Stage) -> None:
    _cut(stage, "cut off", ("in", "out"))


def make_deaf(stage: Stage) -> None:
    _cut(stage, "make deaf", ("in",))


def make_dumb(stage: Stage) -> None:
    _cut(stage, "make dumb", ("out",))


def _cut(stage: Stage, what: str, ways: Ways) -> None:
    """Off everybody, or off the other namenodes alone: clients still reach it then."""
    assert stage.means.network is not None
    (server,) = stage.one()
    others = [one for one in stage.group.namenodes if one is not server] if stage.random.random() < 0.7 else []
    stage.say(f"{what} {'for namenodes' if others else 'for all'}:", [server])
    heal = stage.means.network.cut(server, others, ways)
    try:
        stage.wait(8)
    finally:
        heal()


def fill(stage: Stage) -> None:
    """To the last page. Whoever cannot write its log ends, and is started again by who looks after it."""
    (server,) = stage.one()
    disk = next(disk for disk in stage.means.disks if disk.server is server)
    stage.say("fill the disk of", [server])
    try:
        disk.fill(64 << 10)
        stage.wait(8)
    finally:
        disk.free()


def fail_disk(stage: Stage) -> None:
    """Under a namenode that runs on."""
    _fail_disks(stage, "fail the disk of", stage.one(), 8)


def cut_power(stage: Stage) -> None:
    """All lose what they have not synced."""
    _fail_disks(stage, "cut the power of", stage.group.namenodes, 0)


def _fail_disks(stage: Stage, what: str, servers: Sequence[Server], longest_s: float) -> None:
    disks = [disk for disk in stage.means.disks if disk.server in servers]
    stage.say(what, servers)
    for disk in disks:
        disk.fail()
    stage.wait(longest_s)
    for server in servers:
        server.kill()
    for disk in disks:
        disk.mend()


def jump(stage: Stage) -> None:
    """The wall clock stays so during the harms that follow."""
    (server,) = stage.one()
    offset_s = stage.random.choice((-3600, -30, 0, 30, 3600))
    stage.say(f"set to {offset_s:+d} s the clock of", [server])
    next(clock for clock in stage.means.clocks if clock.server is server).set(offset_s)
    stage.wait(4)


def hand_over(stage: Stage) -> None:
    server = stage.random.choice(stage.group.namenodes)
    stage.say("hand over to", [server])
    address = f"{server.url}/cluster/namenodes/transfer?namenode={server.env['DFS_NODE_ID']}"

    def is_answered() -> bool:
        try:
            requests.post(address, timeout=DEADLINE_S)
        except requests.ConnectionError:  # it has led until the last harm, and begins anew only now
            return False
        return True

    wait_until(is_answered, "the namenode that is to lead answers")


def harms_of_any_group(means: Means) -> list[Harm]:
    """All that are possible here, wherever the log is."""
    found: list[Harm] = [kill, kill, kill_most, kill_all, terminate, pause, pause]
    found += [cut_off, make_deaf, make_dumb] * bool(means.network)
    found += [fill, fail_disk, cut_power] * bool(means.disks)
    return found + [jump, jump] * bool(means.clocks)


def run_trial(group: Group, seed: int, seconds: float, means: Means, plan: Plan | None = None) -> None:
    """For so many seconds, and until enough was written and read; without a `plan`, of a group with Raft. Raises
    Violation, and AssertionError where the group does not heal."""
    plan = plan or Plan([*harms_of_any_group(means), hand_over], lambda: _is_whole(group))
    lacking = [name for name, there in means._asdict().items() if not there]
    print(
        f"seed {seed}" + (f"; left out, since it cannot be done here: {', '.join(lacking)}" if lacking else ""),
        flush=True,
    )
    stage = Stage(group, means, seed)
    clients = [
        Client(number, AnyMember(group, random.Random(f"{seed}-reads-{number}")), seed) for number in range(CLIENTS)
    ]
    stop = threading.Event()
    failures: list[BaseException] = []

    def work(client: Client) -> None:
        try:
            client.run(stop)
        except BaseException as error:
            failures.append(error)
            stop.set()
            raise

    threads = [threading.Thread(target=work, args=(client,), daemon=True) for client in clients]
    for thread in threads:
        thread.start()
    try:
        _break(
            stage, plan, seconds, lambda: min(_total(clients, "put"), _total(clients, "read")) > _OPERATIONS_MIN, stop
        )
    finally:
        stop.set()
        for thread in threads:
            thread.join(2 * _TIMEOUT_S)
    if failures:
        raise failures[0]
    _check(group, clients)
    print(
        {what: _total(clients, what) for what in sorted({what for one in clients for what in one.counts})}, flush=True
    )


def _break(stage: Stage, plan: Plan, seconds: float, enough: Callable[[], bool], stop: threading.Event) -> None:
    """One harm at a time, each once before any comes again; all are well before the next."""
    end = time.monotonic() + seconds
    left: list[Harm] = []
    while (time.monotonic() < end or not enough()) and not stop.is_set():
        assert time.monotonic() < end + _HEAL_S, "the clients do hardly anything"
        left = left or stage.random.sample(plan.harms, len(plan.harms))
        left.pop()(stage)
        _heal(stage.group, plan)
        stop.wait(stage.random.uniform(0, 1))


def _heal(group: Group, plan: Plan) -> None:
    for server in group.namenodes:
        if not server.running():  # its disk was full, or has failed
            server.start()
    wait_until(plan.is_whole, "all namenodes take part again", _HEAL_S)


def _is_whole(group: Group) -> bool:
    try:
        found = requests.get(f"{group.namenodes[0].url}/cluster/namenodes", timeout=5)
        ready = all(requests.get(f"{server.url}/healthz?ready", timeout=5).ok for server in group.namenodes)
        return (
            ready and found.ok and all(one["lag"] is not None and one["lag"] < 100 for one in found.json()["namenodes"])
        )
    except requests.RequestException:
        return False


def _total(clients: Sequence[Client], what: str) -> int:
    return sum(client.counts.get(what, 0) for client in clients)


def _check(group: Group, clients: Sequence[Client]) -> None:
    """Every file is what it may be, by every member; and all stores have the same past."""
    for server in group.namenodes:
        with HttpNameNode(server.url, timeout_s=DEADLINE_S) as dfs:
            for client in clients:
                for path, file in client.files.items():
                    try:
                        found = dfs.cat(path)
                    except FileNotFoundError:
                        found = None
                    file.check(path, found, f"by {server.name} at the end")
    problems = requests.get(f"{group.url.partition(',')[0]}/cluster/fsck", timeout=DEADLINE_S).json()["problems"]
    wrong = [problem for problem in problems if problem["kind"] == "metadata"]
    if wrong:
        raise Violation(f"the tree is not sound: {wrong[:5]}")
    for server in group.namenodes:
        server.kill()
    histories = []
    for server in group.namenodes:
        store = FollowerStore(Path(server.env["DFS_DB_PATH"]), DISK, EXECUTOR)
        store.open()
        histories.append(store.history)
        store.close()
    longest = max(histories, key=lambda history: history.head.number)
    if any(relate_history(history, longest) is not Relation.PAST for history in histories):
        raise Violation(f"the stores have parted: {[history.head for history in histories]}")


@contextmanager
def breakable_group(folder: Path, log_url: str = "") -> Iterator[tuple[Group, Means]]:
    """Three namenodes, each with a network, a disk and a clock of its own where that can be, and two datanodes.
    `log_url`: of their database, which is on this machine's loopback: they have no networks of their own then."""
    group = Group(folder, datanodes=2, log_url=log_url, DFS_INSECURE="true", DFS_GARBAGE_DELAY="2")
    with ExitStack() as stack:
        network, disks = None, []
        if NETWORKS and not log_url:
            network = Network(group.servers)
            stack.callback(network.close)
            group.name_peers()
        for server in group.namenodes if DISKS else ():
            disks.append(SmallDisk(server, folder))
            stack.callback(disks[-1].close)
        clocks = [WallClock(server, folder) for server in group.namenodes if CLOCKS]
        stack.callback(group.stop)
        try:
            group.start()
            yield group, Means(network, disks, clocks)
        except BaseException:
            print(group.logs()[-40_000:])
            raise
