"""What the kernel has forgotten is answered without the namenode, for as long as that tells of changes."""

from __future__ import annotations

import asyncio
import os
import random

from dfslib.model import ROOT
from dfslib.vfs.filesystem import Caller
from tests.cluster.harness.vfs_and_directory import Silent
from tests.deadline import DEADLINE_S
from tests.unit.vfs.in_process import InProcess

PROGRAM = Caller(0, 0, 7)


def test_a_name_is_known_when_the_kernel_asks_again_and_not_when_others_have_changed_it() -> None:
    async def scenario() -> None:
        namenode = InProcess(random.Random(1))
        try:
            async with asyncio.timeout(DEADLINE_S):
                await namenode.start(2)
                one, other = namenode.mounts
                for vfs in namenode.mounts:
                    vfs.attach(Silent())
                attr, opened = await one.create(PROGRAM, ROOT, b"f", 0o644, os.O_WRONLY)
                await one.release(opened.handle)
                assert other.find_name(PROGRAM, ROOT, b"f") is None
                told = await other.lookup(PROGRAM, ROOT, b"f")
                other.forget(attr.ino)
                await other._forgets.flush()
                assert other.find_name(PROGRAM, ROOT, b"f") == told
                assert other.find_attr(attr.ino) == told
                await one.rename(PROGRAM, ROOT, b"f", ROOT, b"g", 0)
                assert (await other.lookup(PROGRAM, ROOT, b"g")).ino == attr.ino  # with this comes what was changed
                assert other.find_name(PROGRAM, ROOT, b"f") is None
                other.disconnected()
                assert other.find_name(PROGRAM, ROOT, b"g") is None
        finally:
            await namenode.close()

    asyncio.run(scenario())
