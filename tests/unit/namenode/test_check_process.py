"""How the process that checks a store starts, and that it ends with its namenode."""

from __future__ import annotations

import os
import select
import subprocess
import sys
from pathlib import Path

import lmdb
import msgspec
import pytest

from dfslib.namenode.store.check_process import Order
from dfslib.namenode.store.checkpoint_format import Header
from tests.children import child, pidfd_open
from tests.cluster.harness.real_cluster import ROOT
from tests.deadline import DEADLINE_S

WITH_A_THREAD_THAT_GETS_NO_TURN = """
from dfslib.namenode.store import check_process as child
child._end_with_the_parent = lambda: None
child.main()
"""
WITH_ENDLESS_WORK = """
import os, signal
from dfslib.namenode.store import check_process as child
child.answer = lambda *_: (print(os.getpid(), flush=True), signal.pause())
child.main()
"""
WITH_RESTS_THAT_ARE_TOLD = """
import sys, types
from dfslib.namenode.store import check_process as child
child.EXECUTOR.event = lambda: types.SimpleNamespace(wait=lambda seconds: print(seconds, file=sys.stderr))
child.main()
"""
WITH_FEW_DESCRIPTORS = """
import contextlib, os, pathlib, resource, sys, uvloop
from dfslib.namenode.store.checker import Checker, CheckFailed

def take_all():
    with contextlib.suppress(OSError):
        while True:
            yield os.dup(1)

async def main():
    resource.setrlimit(resource.RLIMIT_NOFILE, (64, 64))
    taken = list(take_all())
    for free in range(1, len(taken)):
        for _ in range(free):
            os.close(taken.pop())
        try:
            return await Checker(pathlib.Path(sys.argv[1])).check(whole=False)
        except CheckFailed as error:
            left = list(take_all())
            assert len(left) == free, (free, left, error)
            taken += left
    sys.exit("no check has started")

uvloop.run(main())
"""
PARENT = "import subprocess, sys; subprocess.run([sys.executable, '-c', sys.argv[1]])"


def order_a_checkpoint(folder: Path) -> bytes:
    header = Header("checkpoint", "", 0, 0, 0, 0)
    order = Order(str(folder), True, at_rest=False, in_turn=False, checkpoint=str(folder / "copy"), header=header)
    return msgspec.json.encode(order) + b"\n"


def test_a_start_that_lacks_descriptors_loses_none(tmp_path: Path) -> None:
    lmdb.open(str(tmp_path)).close()
    command = [sys.executable, "-c", WITH_FEW_DESCRIPTORS, str(tmp_path)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=DEADLINE_S)
    assert done.returncode == 0, done.stderr


def test_the_order_of_a_namenode_that_has_ended_is_not_begun(tmp_path: Path) -> None:
    lmdb.open(str(tmp_path)).close()
    before = set(tmp_path.iterdir())
    theirs, ours = os.pipe()
    os.write(ours, order_a_checkpoint(tmp_path))
    os.close(ours)
    with os.fdopen(theirs, "rb") as order:
        command = [sys.executable, "-c", WITH_A_THREAD_THAT_GETS_NO_TURN]
        done = subprocess.run(command, cwd=ROOT, stdin=order, capture_output=True, timeout=DEADLINE_S)
    assert set(tmp_path.iterdir()) == before
    assert (done.returncode, done.stderr) == (1, b"")


def test_the_kernel_ends_a_check_with_its_namenode(tmp_path: Path) -> None:
    """The test holds the input open, so the check learns nothing from that."""
    command = [sys.executable, "-c", PARENT, WITH_ENDLESS_WORK]
    with child(command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as parent:
        assert parent.stdin is not None and parent.stdout is not None
        parent.stdin.write(order_a_checkpoint(tmp_path))
        with os.fdopen(pidfd_open(int(parent.stdout.readline())), "rb", buffering=0) as check:
            parent.kill()
            ended = select.poll()
            ended.register(check, select.POLLIN)
            assert ended.poll(DEADLINE_S * 1000)


@pytest.mark.parametrize("in_turn", [True, False])
def test_it_rests_behind_each_mib_where_others_are_served(tmp_path: Path, in_turn: bool) -> None:
    with lmdb.open(str(tmp_path)) as env, env.begin(write=True) as txn:
        txn.put(b"key", bytes(3 << 20))
    order = Order(str(tmp_path), whole=True, at_rest=False, in_turn=in_turn)
    reading, writing = os.pipe()
    with os.fdopen(reading, "rb") as theirs, os.fdopen(writing, "wb", buffering=0) as ours:
        ours.write(msgspec.json.encode(order) + b"\n")
        command = [sys.executable, "-c", WITH_RESTS_THAT_ARE_TOLD]
        ended = subprocess.run(command, stdin=theirs, capture_output=True, cwd=ROOT, timeout=DEADLINE_S, check=True)
    assert [float(seconds) > 0 for seconds in ended.stderr.split()] == [in_turn] * 4
