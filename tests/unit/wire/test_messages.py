"""What decoding needs of msgspec, and its versions before 0.23 lack."""

from __future__ import annotations

import subprocess
import sys

import pytest

from dfslib.errors import InvalidArgument
from dfslib.wire import messages
from tests.deadline import DEADLINE_S

_PROGRAM = """
import sys, threading, msgspec
from dfslib.wire.messages import decode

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


def test_threads_decode_a_struct_for_the_first_time_all_at_once() -> None:
    """In a process of its own, which would end with SIGSEGV."""
    done = subprocess.run([sys.executable, "-c", _PROGRAM], capture_output=True, timeout=DEADLINE_S, check=False)
    assert (done.returncode, done.stderr) == (0, b"")


def test_text_that_is_not_utf_8_is_refused_as_any_other_bad_message() -> None:
    body = b'{"error": "ENOENT", "message": "\xff", "path": ""}'
    with pytest.raises(InvalidArgument):
        messages.decode(body, messages.ErrorBody)
    assert messages.decode_error(body, 500).code == "EIO"
