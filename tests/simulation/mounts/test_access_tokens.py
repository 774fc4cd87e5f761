"""A mount renews its access tokens, which last five minutes at most."""

from __future__ import annotations

import os
from asyncio import sleep

import pytest

from dfslib.model import ROOT
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scenario import scenario
from tests.simulation.mounts.test_volume_holders import Host

pytestmark = pytest.mark.slow


@scenario(3)
async def test_open_files_are_read_after_their_access_tokens_have_expired(scene):
    data, opened = bytes(range(256)) * 8192, []
    tokens = [await scene.token(path) for path in ("/", "/mine")]
    await scene.write("/mine/file", data)
    for number, token in enumerate(tokens, 1):
        host = await Host(scene, number, volume=None, token=token).join()
        ino = ROOT
        for name in (b"mine", b"file"):
            ino = (await host.run(host.vfs.lookup(caller(), ino, name))).ino
        opened.append((host, (await host.run(host.vfs.open(caller(), ino, os.O_RDONLY))).handle))
    url = (await scene.call("GET", "/fs/mine/file?redirect=false")).json()["location"]
    address = "/" + url.split("/", 3)[3]
    await sleep(230)
    assert (await scene.call("HEAD", address, server=scene.datanodes[0])).status == 200
    await sleep(71)
    assert (await scene.call("HEAD", address, server=scene.datanodes[0])).status == 403
    for host, handle in opened:
        assert b"".join(await host.run(host.vfs.read(handle, 1 << 20, 4096))) == data[:4096]
