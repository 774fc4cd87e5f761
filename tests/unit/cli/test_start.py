"""What a command line reads before it does anything: the time of its start is that of its imports."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from tests.cluster.harness.real_cluster import ROOT

_SLOW = {
    "aiohttp", "asyncio", "crc32c", "dataclasses", "json", "lmdb", "msgspec", "prometheus_client", "requests", "rich",
    "socket", "subprocess", "tarfile", "urllib3", "uvloop",
}  # fmt: skip
if sys.version_info >= (3, 14):
    _SLOW.remove("dataclasses")  # argparse imports it for its colours
_SETTINGS = {"json", "msgspec"}
_CLIENT = _SETTINGS | {"requests", "socket", "urllib3"}
_SCRIPT = """
import sys
from dfslib.cli.main import main
try:
    main(sys.argv[1:])
finally:
    sys.stderr.write("\\n" + " ".join({name.partition(".")[0] for name in sys.modules}))
"""


@pytest.mark.parametrize(
    ("arguments", "needs"),
    [
        (["--help"], set()),
        (["--version"], set()),
        (["sl"], set()),
        (["ls", "--help"], set()),
        (["cp", "--help"], set()),
        (["sync", "--help"], set()),
        (["put", "--no-such-option"], set()),
        (["ls", "--no-such-option"], set()),
        (["--complete", "bash", "l"], _SETTINGS),
        (["--complete", "bash", "ls", "--j"], _SETTINGS),
        (["completion", "bash"], _SETTINGS),
        (["--url", "http://127.0.0.1:1/", "ls"], _CLIENT),
        (["--url", "http://127.0.0.1:1/", "cat", "/x"], _CLIENT),
        (["--url", "http://127.0.0.1:1/", "stat", "/x"], _CLIENT),
    ],
)
def test_nothing_slow_is_imported_that_is_not_needed(arguments: list[str], needs: set[str]) -> None:
    ours = {**os.environ, "PYTHONPATH": str(ROOT)}  # and not what is installed
    done = subprocess.run([sys.executable, "-c", _SCRIPT, *arguments], capture_output=True, text=True, env=ours)
    assert set(done.stderr.splitlines()[-1].split()) & _SLOW == needs


def test_the_interpreter_that_is_replaced_by_that_of_the_checkout_reads_next_to_nothing() -> None:
    script = (
        "import sys; sys.path.insert(0, sys.argv[1])\n"
        "import dfslib.runtime.checkout, dfslib.runtime.held_signals, dfslib.runtime.virtualenv\n"
        "print(*sys.modules)"
    )
    done = subprocess.run([sys.executable, "-I", "-S", "-c", script, ROOT], capture_output=True, text=True, check=True)
    assert {"contextlib", "pathlib", "re", "shlex", "typing"}.isdisjoint(done.stdout.split())
