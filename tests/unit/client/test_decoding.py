"""Threads decode a struct for the first time, all at once."""

from __future__ import annotations

import subprocess
import sys

from tests.deadline import DEADLINE_S

_PROGRAM = """
import sys, threading, msgspec
from dfslib.client.decoding import decode

def read():
    for kind in kinds:
        together.wait()
        for _ in range(20):
            assert decode(b'{"inner": [{"number": 1}]}', kind).inner[0].number == 1

sys.setswitchinterval(1e-6)
inner = [msgspec.defstruct("Inner", [("number", "int"), *((f"f{n}", "int", 0) for n in range(50))]) for _ in range(100)]
kinds = [msgspec.defstruct("Outer", [("inner", list[one])]) for one in inner]
together = threading.Barrier(8)
threads = [threading.Thread(target=read) for _ in range(together.parties)]
for thread in threads:
    thread.start()
"""


def test_none_of_them_finds_it_half_known() -> None:
    """In a process of its own, which would end with SIGSEGV."""
    done = subprocess.run([sys.executable, "-c", _PROGRAM], capture_output=True, timeout=DEADLINE_S, check=False)
    assert (done.returncode, done.stderr) == (0, b"")
