"""Time, chance, threads and disks are handed in.

So a test gives others, and a simulated cluster its own. The command line and the synchronous
client are free, and so are the off-site runner and their token lookup, which a mount calls in a thread.
"""

from __future__ import annotations

import ast
import random
from collections.abc import Iterator
from pathlib import Path

import pytest

DFSLIB = Path(__file__).resolve().parents[2] / "dfslib"
FREE = ("cli", "client", "offsite", "runtime/shown_token.py", "runtime/logins.py", "runtime/docker_login.py")
SOURCES = {
    "time": {
        "clock_gettime",
        "clock_gettime_ns",
        "monotonic",
        "monotonic_ns",
        "perf_counter",
        "sleep",
        "time",
        "time_ns",
    },
    "datetime": {"now", "today", "utcnow"},
    "random": set(random.__all__) - {"Random"},
    "secrets": {"choice", "randbits", "token_bytes", "token_hex", "token_urlsafe"},
    "uuid": {"uuid1", "uuid4"},
    "os": {"RWF_NOWAIT", "fdatasync", "fstatvfs", "fsync", "getrandom", "statvfs", "sync", "urandom"},
    "shutil": {"disk_usage"},
    "dfslib.runtime.linux_calls": {"read_without_waiting"},
    "dfslib.runtime.system": {"CHANCE", "CLOCK", "DISK", "EXECUTOR", "SYSTEM", "SystemDisk", "SystemExecutor"},
}
OF_THREADS = ("threading.", "_thread.", "queue.", "concurrent.futures.", "multiprocessing.")
"""What these have may be named as a type. An executor makes it."""
NO_WAITS = {"threading.get_ident", "threading.local", "queue.Empty"}
OF_THE_SYSTEM = "runtime/system.py"
COMPOSED_IN = {
    "namenode/node.py": {"SYSTEM"},
    "datanode/node.py": {"SYSTEM"},
    "export/node.py": {"SYSTEM"},
    "gateway/node.py": {"SYSTEM"},
    "mount/process/mounts.py": {"SYSTEM"},
    "volumes/agent/node.py": {"SYSTEM"},
    "volumes/agent/supervisor.py": {"CLOCK", "DISK"},
    "volumes/serving.py": {"SYSTEM"},
    "volumes/mount_process.py": {"CLOCK"},
    "namenode/store/check_process.py": {"DISK", "EXECUTOR"},
}
"""Where a process begins, and which of the system's ports it hands on."""


def servers_and_mount() -> Iterator[tuple[str, ast.Module]]:
    for path in sorted(DFSLIB.rglob("*.py")):
        name = path.relative_to(DFSLIB).as_posix()
        if not name.startswith(FREE):
            yield name, ast.parse(path.read_bytes())


def uses(module: ast.Module) -> Iterator[str]:
    """What a module takes from the system, as `time.monotonic`."""
    imports = (node for node in ast.walk(module) if isinstance(node, ast.Import | ast.ImportFrom))
    renamed = {one.asname: one.name for node in imports for one in node.names if one.asname}
    for node in ast.walk(module):
        match node:
            case ast.Attribute(ast.Name(owner) | ast.Attribute(_, owner), name) if name in SOURCES.get(
                source := renamed.get(owner, owner), ()
            ):
                yield f"{source}.{name}"
            case ast.ImportFrom(str(source), names):
                yield from (f"{source}.{one.name}" for one in names if one.name in SOURCES.get(source, ()))
            case ast.Call(ast.Name("Random") | ast.Attribute(_, "Random"), []):
                yield "random.Random()"
            case ast.Call(ast.Attribute(_, "sync"), [ast.Constant(True)]):
                yield "LMDB's sync"


def calls(module: ast.Module) -> Iterator[str]:
    """What a module calls of what it imports, or hands to a call, by its full name."""
    imported: dict[str, str] = {}
    for node in ast.walk(module):
        match node:
            case ast.Import(names):
                imported |= {one.asname or one.name: one.name for one in names}
            case ast.ImportFrom(source, names):
                imported |= {one.asname or one.name: f"{source}.{one.name}" for one in names}
    for call in (node for node in ast.walk(module) if isinstance(node, ast.Call)):
        for part in (call.func, *call.args, *(keyword.value for keyword in call.keywords)):
            match part:
                case ast.Name(name) if name in imported:
                    yield imported[name]
                case ast.Attribute(owner, name) if ast.unparse(owner) in imported:
                    yield f"{imported[ast.unparse(owner)]}.{name}"


def test_an_executor_makes_threads_and_what_they_wait_for() -> None:
    makers = {
        name
        for name, module in servers_and_mount()
        if any(called.startswith(OF_THREADS) for called in set(calls(module)) - NO_WAITS)
    }
    assert makers == {OF_THE_SYSTEM}


def test_ports_are_handed_in() -> None:
    taken = {name: found for name, module in servers_and_mount() if (found := set(uses(module)))}
    del taken[OF_THE_SYSTEM]
    assert taken == {name: {f"dfslib.runtime.system.{port}" for port in ports} for name, ports in COMPOSED_IN.items()}


@pytest.mark.parametrize(
    "source",
    [
        "import time; time.time()",
        "import time as clock; clock.time()",
        "from time import monotonic as now",
        "import datetime; datetime.datetime.now()",
        "import random; random.getrandbits(8)",
        "import os; os.getrandom(8)",
    ],
)
def test_what_is_taken_from_the_system_is_found(source: str) -> None:
    assert list(uses(ast.parse(source)))
