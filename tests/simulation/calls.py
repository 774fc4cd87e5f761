"""Counts the Python calls that common operations cost each kind of process, including their background work.

With a fixed seed the counts repeat exactly, so they show gains and losses that timings would hide.
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
from collections import Counter
from pathlib import Path

from dfslib.model import ROOT
from dfslib.runtime.checkout import FOLDER
from tests.simulation.harness.clients import close
from tests.simulation.harness.cluster import Mount
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.processes import CURRENT
from tests.simulation.harness.scene import Scene

RECORDED = Path(__file__).with_name("calls.json")
OPERATIONS = ("PUT", "HEAD", "DELETE", "create", "rename", "unlink", "append+fsync")
ROLES = ("namenode", "mount", "datanode")
_MARGIN = 0.15
_SLACK_CALLS = 10
"""Allowed on top of the margin: a periodic job may run once more while a process has nothing else to do."""
_REPEATS = 128
_CLIENTS = 32
_CONTENT = bytes(range(256)) * 16
_BACKGROUND_S = 10.0
"""How long the count continues after the last operation."""
_COMPREHENSIONS = ("<listcomp>", "<dictcomp>", "<setcomp>")
"""These are calls only before Python 3.12."""


async def run(simulation, details, *, record):
    """Print the counts, by function for the operations in `details`. Then record them, or fail if one has grown."""
    costs = await _measure(await Scene.begin(simulation.world, 1, 3, {}))
    for name in details:
        _print_functions(name, costs[name])
    print(f"\n{'calls in DFS (+ libraries)':28}", *(f"{role:>14}" for role in ROLES))
    counts = {}
    for name, cost in costs.items():
        counts[name] = {role: _total(cost[role], is_own=True) for role in ROLES}
        print(f"{name:28}", *(f"{counts[name][r]:7} {f'(+{_total(cost[r], is_own=False)})':>6}" for r in ROLES))
    if record:
        RECORDED.write_text(json.dumps(counts, indent=2) + "\n")
    grown = over_budget(counts, json.loads(RECORDED.read_text()))
    assert not grown, "; ".join(grown) + ". Find the cause with `make calls OF=OPERATION` (docs/testing.md)"


def over_budget(counts, recorded):
    return [
        f"{name} costs the {role} {calls} calls instead of {recorded[name][role]}"
        for name, by_role in counts.items()
        for role, calls in by_role.items()
        if calls > max(recorded[name][role] * (1 + _MARGIN), recorded[name][role] + _SLACK_CALLS)
    ]


async def _measure(scene):
    """Return the calls per operation, by operation, role and function, without those of an idle cluster."""
    mount = Mount(scene.world, 0, completes=True)
    await mount.start()
    workloads = _http_workloads(scene) | await _mount_workloads(scene, mount)
    await asyncio.sleep(_BACKGROUND_S)
    idle, idle_s = await _count(lambda: asyncio.sleep(0))
    # Without the child process that writes checkpoints, whose work would fall on whichever operation runs then.
    roles = {scene.namenode.process: "namenode", mount.process: "mount"}
    roles |= {datanode.process: "datanode" for datanode in scene.datanodes}
    costs = {}
    for name in OPERATIONS:
        calls, took_s = await _count(workloads[name])
        costs[name] = {role: Counter() for role in ROLES}
        for key in calls | idle:
            process, code, is_generated = key
            path = code.co_filename.removeprefix(f"{FOLDER}/").rpartition("-packages/")[2]
            is_call = is_generated or code.co_name not in _COMPREHENSIONS
            if process in roles and is_call and not path.startswith("tests/"):
                function = f"{code.co_qualname} (constructors)" if is_generated else code.co_qualname
                costs[name][roles[process]][path, function] += (calls[key] - idle[key] * took_s / idle_s) / _REPEATS
    return costs


async def _count(work):
    """Return the calls by process and code object, and the simulated seconds that they took."""
    calls = Counter()

    def on_event(frame, event, _):
        if event == "call":
            is_generated = frame.f_code.co_filename == "<string>"  # such as the constructor of a NamedTuple
            calls[CURRENT.get(), (frame.f_back if is_generated else frame).f_code, is_generated] += 1

    loop = asyncio.get_running_loop()
    began_s = loop.time()
    sys.setprofile(on_event)
    try:
        await work()
        await asyncio.sleep(_BACKGROUND_S)
    finally:
        sys.setprofile(None)
    return calls, loop.time() - began_s


def _http_workloads(scene):
    def requests(method, body=b""):
        async def client(first):
            for number in range(first, _REPEATS, _CLIENTS):
                answer = await scene.call(method, f"/fs/http/{number}", body)
                assert answer.status < 300, answer

        return lambda: asyncio.gather(*map(client, range(_CLIENTS)))

    return {"PUT": requests("PUT", _CONTENT), "HEAD": requests("HEAD"), "DELETE": requests("DELETE")}


async def _mount_workloads(scene, mount):
    vfs, flags = mount.vfs, os.O_WRONLY | os.O_CREAT
    await scene.write("/http/first", _CONTENT)
    directory = (await scene.world.run(mount.process, vfs.mkdir(caller(), ROOT, b"mount", 0o755))).ino
    mount.kernel.used.add(directory)
    _, log = await scene.world.run(mount.process, vfs.create(caller(), ROOT, b"log", 0o644, flags | os.O_APPEND))

    async def create(number):
        _, opened = await vfs.create(caller(), directory, b"%d" % number, 0o644, flags)
        await vfs.write(caller(), opened.handle, 0, _CONTENT, append=False)
        await close(vfs, opened.handle)

    async def rename(number):
        await vfs.rename(caller(), directory, b"%d" % number, directory, b"%d.new" % number, 0)

    async def unlink(number):
        await vfs.unlink(caller(), directory, b"%d.new" % number)

    async def append(number):
        await vfs.write(caller(), log.handle, number * len(_CONTENT), _CONTENT, append=True)
        await vfs.fsync(log.handle, data_only=False)

    def repeated(operation):
        async def program():
            for number in range(_REPEATS):
                await operation(number)

        return lambda: scene.world.run(mount.process, program())

    operations = {"create": create, "rename": rename, "unlink": unlink, "append+fsync": append}
    return {name: repeated(operation) for name, operation in operations.items()}


def _total(functions, *, is_own):
    return max(0, round(sum(calls for (path, _), calls in functions.items() if path.startswith("dfslib/") == is_own)))


def _print_functions(name, cost):
    for role in ROLES:
        files = Counter()
        for (path, _), calls in cost[role].items():
            files[path] += calls
        print(f"\n{name}, {role}")
        for path, total in files.most_common():
            if total >= 0.5:
                ranked = cost[role].most_common()
                functions = (f"{function} {n:.1f}" for (file, function), n in ranked if file == path and n >= 0.2)
                print(f"{total:7.1f} {path.removeprefix('dfslib/')}: {', '.join(functions)}")
