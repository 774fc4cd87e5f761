"""What a program may is read from /proc, beside a name of its own choice."""

from __future__ import annotations

import os
import threading
from pathlib import Path

import pytest

from dfslib.mount.capabilities import Capability, _groups, has_capability
from dfslib.mount.filesystem import Caller


@pytest.mark.parametrize("name", [b"\rCapEff: -1", b"\rCapEff: 0", b"\rGroups: 54321", b"\xff"])
def test_the_name_of_a_thread_changes_nothing(name: bytes) -> None:
    caller = Caller(os.getuid(), os.getgid(), threading.get_native_id())
    before = has_capability(caller, Capability.FSETID), _groups(caller)
    comm = Path("/proc/thread-self/comm")
    own = comm.read_bytes().rstrip(b"\n")
    comm.write_bytes(name)
    try:
        assert (has_capability(caller, Capability.FSETID), _groups(caller)) == before
    finally:
        comm.write_bytes(own)
