"""What a program may is read from /proc, beside a name of its own choice."""

from __future__ import annotations

import os
import shutil
import subprocess
import threading
from pathlib import Path

import pytest

from dfslib.client.owners import own_umask
from dfslib.vfs.capabilities import Capability, Fate, _groups, fate_of, has_capability
from dfslib.vfs.filesystem import Caller


@pytest.mark.parametrize("name", [b"\rCapEff: -1", b"\rCapEff: 0", b"\rGroups: 54321", b"\xff"])
def test_the_name_of_a_thread_changes_nothing(name: bytes) -> None:
    caller = Caller(os.getuid(), os.getgid(), threading.get_native_id())
    before = has_capability(caller, Capability.FSETID), _groups(caller), own_umask()
    comm = Path("/proc/thread-self/comm")
    own = comm.read_bytes().rstrip(b"\n")
    comm.write_bytes(name)
    try:
        assert (has_capability(caller, Capability.FSETID), _groups(caller), own_umask()) == before
    finally:
        comm.write_bytes(own)


@pytest.mark.parametrize("name", ["é".encode() * 8, b"a\rSigPnd: z"], ids=["cut inside a character", "carriage return"])
def test_a_kill_is_noticed_whatever_the_program_is_called(name, tmp_path):
    program = tmp_path / os.fsdecode(name)  # the kernel keeps 15 bytes of it
    program.symlink_to(shutil.which("bash"))
    with subprocess.Popen([program, "-c", "echo; read"], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        assert fate_of(process.pid) is Fate.ALIVE
        process.kill()
        assert fate_of(process.pid) is Fate.KILLED  # the signal stays pending until the process is reaped
    assert fate_of(process.pid) is Fate.GONE
