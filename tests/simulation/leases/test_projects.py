"""Projects get exclusive leases like any other directory."""

from __future__ import annotations

import os
from asyncio import sleep

import pytest

from dfslib.model import ROOT
from dfslib.vfs.filesystem import LockOwner
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scenario import scenario
from tests.simulation.mounts.test_volume_holders import Host, holder
from tests.unit.vfs.test_read_leases import counted

pytestmark = pytest.mark.slow


async def change_names(vfs, directory, count):
    for _ in range(count):
        _, opened = await vfs.create(caller(), directory, b"new", 0o644, os.O_WRONLY | os.O_CREAT)
        await vfs.write(caller(), opened.handle, 0, b"text", append=False)
        await vfs.flush(opened.handle, LockOwner(1))
        await vfs.release(opened.handle)
        await vfs.rename(caller(), directory, b"new", directory, b"old", 0)
        await vfs.unlink(caller(), directory, b"old")


async def require_local_changes(host, directory):
    await host.run(change_names(host.vfs, directory, 10))
    asked = counted(host.vfs)
    await host.run(change_names(host.vfs, directory, 100))
    assert asked.total() < 20, asked


@scenario(1)
async def test_names_in_a_volume_change_without_requests(scene):
    host = await holder(scene)
    await require_local_changes(host, host.root)


@scenario(1)
async def test_names_change_without_requests_under_a_quota_that_came_after_a_snapshot(scene):
    host = await Host(scene, 1, volume=None).join()
    directory = (await host.run(host.vfs.mkdir(caller(), ROOT, b"project", 0o755))).ino
    await require_local_changes(host, directory)
    assert (await scene.call("POST", "/snapshots/?name=before")).status < 300
    assert (await scene.call("PUT", "/quotas/project?max_files=100000&max_bytes=1000000000")).status < 300
    await sleep(6)
    await require_local_changes(host, directory)
