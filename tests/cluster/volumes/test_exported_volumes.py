"""A volume inside an export is fenced at the exporter."""

from __future__ import annotations

import asyncio

import aiohttp
import pytest
from yarl import URL

from dfslib.client.namenode import HttpNameNode
from dfslib.model import FileType
from dfslib.wire import exports as wire
from dfslib.wire import session
from tests.cluster.harness.exporter import Exporter
from tests.cluster.harness.volume_mounts import BareMount
from tests.deadline import DEADLINE_S


async def ask(socket, operation):
    """Return the result of an operation, or None if it was refused."""
    await socket.send_bytes(wire.encode([wire.Ask(1, operation)]))
    if (message := await socket.receive()).type is not aiohttp.WSMsgType.BINARY:
        return None
    (said,) = wire.decode_said(message.data)
    return None if isinstance(said, wire.Failure) else said.result


def test_replaced_holder_cannot_write_once_the_next_one_is_served(make_cluster):
    cluster, mounts = make_cluster(0), []
    dfs = HttpNameNode(cluster.url)
    exporter = Exporter(cluster, "/nas:rw")
    for volume in ("db", "other"):
        (exporter.root / volume).mkdir()
    exporter.start()

    async def address(volume, host):
        mounts.append(mount := BareMount(cluster.url, volume, host))
        await mount.join()
        return URL(f"{(await mount.call(session.GetExport(dfs.stat('/nas').ino))).url}&client={host}", encoded=True)

    async def replace_the_holder():
        async with asyncio.timeout(DEADLINE_S), aiohttp.ClientSession() as http:
            old_url = await address("db", "old")
            old, other = await http.ws_connect(old_url), await http.ws_connect(await address("other", "other"))
            table = await ask(old, wire.Create(b"db/table", FileType.FILE, 0o644))
            lock = wire.SetLock(b"db/table", table.attr.ino, 1, write=True)
            assert await ask(old, lock)
            await asyncio.to_thread(dfs.take_over_volume, "db")
            new = await http.ws_connect(await address("db", "new"))
            assert not await ask(old, wire.Create(b"db/late", FileType.FILE, 0o644))
            assert await ask(new, lock)
            assert await ask(other, wire.Create(b"other/undisturbed", FileType.FILE, 0o644))
            await old.receive()  # the exporter closes it
            with pytest.raises(aiohttp.WSServerHandshakeError, match="403"):
                await http.ws_connect(old_url)
        for mount in mounts:
            await mount.disconnect()

    try:
        for volume in ("db", "other"):
            dfs.create_volume(volume, subdir=f"/nas/{volume}")
        asyncio.run(replace_the_holder())
        assert [one.name for one in (exporter.root / "db").iterdir()] == ["table"]
    finally:
        dfs.close()
        exporter.stop()
