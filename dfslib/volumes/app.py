"""Docker's volume plugin protocol, version 1: JSON over HTTP on a unix socket, all of it POST, errors in `Err`."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Any, Final, NamedTuple

import msgspec
from aiohttp import web

from dfslib.errors import DfsError, Unavailable
from dfslib.runtime.clocks import format_utc
from dfslib.runtime.logs import event
from dfslib.volumes.catalog import Catalog
from dfslib.volumes.driver import Driver
from dfslib.volumes.known import Known
from dfslib.volumes.processes import Process, peer_of
from dfslib.volumes.stranded import UNAVAILABLE, Stranded
from dfslib.wire.undecodable import UNDECODABLE
from dfslib.wire.volumes import check_volume_name

log = logging.getLogger("dfs.volumes")

_CONTENT_TYPE: Final = "application/vnd.docker.plugins.v1.1+json"


class _Body(msgspec.Struct, rename="pascal"):
    """The fields of all request types."""

    name: str = ""
    id: str = msgspec.field(name="ID", default="")
    opts: dict[str, str] | None = None


class _Request(NamedTuple):
    name: str
    id: str
    opts: dict[str, str]
    caller: Process | None


Answer = dict[str, Any]


def make_app(driver: Driver, catalog: Catalog, stranded: Stranded) -> web.Application:
    async def create(request: _Request) -> Answer:
        await catalog.create(request.name, request.opts)
        return {}

    async def remove(request: _Request) -> Answer:
        await driver.remove(request.name)
        return {}

    async def mount(request: _Request) -> Answer:
        try:
            return {"Mountpoint": await driver.mount(request.name, request.id, request.caller)}
        except Unavailable as error:
            stranded.suspect()
            raise Unavailable(f"{UNAVAILABLE}: {error}") from error

    async def unmount(request: _Request) -> Answer:
        await driver.unmount(request.name, request.id)
        return {}

    async def path(request: _Request) -> Answer:
        check_volume_name(request.name)
        return {"Mountpoint": (await driver.inspect(request.name)).mountpoint}

    async def get(request: _Request) -> Answer:
        return {"Volume": await _describe(driver, await catalog.find(request.name))}

    async def list_all(_: _Request) -> Answer:
        return {"Volumes": await asyncio.gather(*(_describe(driver, volume) for volume in await catalog.all()))}

    async def activate(_: _Request) -> Answer:
        return {"Implements": ["VolumeDriver"]}

    async def capabilities(_: _Request) -> Answer:
        return {"Capabilities": {"Scope": "global"}}  # a volume of one name is the same directory on every host

    async def stop_waiting(_: web.Application) -> None:
        driver.stop_waiting()

    app = web.Application()
    app.on_shutdown.append(stop_waiting)
    app.add_routes([web.post("/Plugin.Activate", _handler(activate))])
    for name, work in (
        ("Create", create), ("Remove", remove), ("Mount", mount), ("Unmount", unmount), ("Path", path), ("Get", get),
        ("List", list_all), ("Capabilities", capabilities),
    ):  # fmt: skip
        app.add_routes([web.post(f"/VolumeDriver.{name}", _handler(work))])
    return app


def _handler(work: Callable[[_Request], Awaitable[Answer]]) -> Callable[[web.Request], Awaitable[web.Response]]:
    async def handle(request: web.Request) -> web.Response:
        try:
            connection = request.get_extra_info("socket")
            caller = None if connection is None else peer_of(connection)
            body = msgspec.json.decode(await request.read() or b"{}", type=_Body)
            answer = await work(_Request(body.name, body.id, body.opts or {}, caller))
            status = 200
        except UNDECODABLE as error:
            answer, status = {"Err": f"invalid volume plugin request: {error}"}, 400
        except (DfsError, OSError) as error:
            if not request.path.endswith(".Get"):  # Docker looks up every name that is new to it
                log.warning(event("volume request failed", request=request.path, reason=error))
            answer, status = {"Err": str(error)}, 500
        return web.Response(body=msgspec.json.encode({"Err": "", **answer}), status=status, content_type=_CONTENT_TYPE)

    return handle


async def _describe(driver: Driver, volume: Known) -> Answer:
    mount = await driver.inspect(volume.name)
    return {
        "Name": volume.name,
        "Mountpoint": mount.mountpoint,
        "CreatedAt": format_utc(volume.created_ns),
        "Status": {"subdir": volume.subdir, "users": mount.users},
    }
