"""Archives of exported directories."""

from __future__ import annotations

import asyncio
import io
import os
import tarfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from aiohttp import web

from dfslib.export.archive import answer_archive
from dfslib.export.folder import Folder
from dfslib.export.services import Export
from dfslib.model import User
from dfslib.runtime.system import DISK, EXECUTOR
from tests.unit.datanode.fake_cluster import listening


async def download_until_aborted(folder, user):
    with ThreadPoolExecutor(1) as pool:

        async def get(request):
            try:
                return await answer_archive(request, pool, Export(b"/top", folder), b"", user)
            except ConnectionAbortedError:
                request.transport.close()
                return web.Response()

        app = web.Application()
        app.router.add_get("/", get)
        async with listening(app) as url:
            reader, writer = await asyncio.open_connection(*url.removeprefix("http://").split(":"))
            with closing(writer):
                writer.write(b"GET / HTTP/1.0\r\n\r\n")
                received = await reader.read()
    return received.partition(b"\r\n\r\n")[2]


def test_an_archive_that_stops_at_an_unreadable_file_does_not_look_complete(tmp_path):
    tmp_path.chmod(0o755)
    for name, mode in (("a", 0o644), ("b", 0o600)):
        (tmp_path / name).write_text(name)
        (tmp_path / name).chmod(mode)
    with closing(Folder(os.fsencode(tmp_path), DISK, EXECUTOR)) as folder:
        data = asyncio.run(download_until_aborted(folder, User(54321, 54321, ())))
    with tarfile.open(fileobj=io.BytesIO(data)) as archive:
        assert archive.next().name == "top/a"
        with pytest.raises(tarfile.ReadError):
            archive.next()
