"""Downloads of small files, whose redirect carries the layout."""

from __future__ import annotations

import asyncio
import json
import re
from random import Random
from urllib.parse import quote, urlsplit

import aiohttp
import msgspec
from yarl import URL

from dfslib.wire.inline_layouts import FILE_BYTES_MAX, decode_inline, encode_inline, layout_in
from tests.cluster.harness.plain_http import Answer
from tests.simulation.harness.cluster import PORT, Server
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene, blocks

OLD, NEW = Random(1).randbytes(4000), Random(2).randbytes(5000)
STORED_S = 5
"""By then a small file has moved from the metadata to the datanodes."""


async def ask(scene: Scene, server: Server, address: str, method: str = "GET", **headers: str) -> Answer:
    """Send one request on a new connection, and follow no redirect."""
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    url = URL(f"http://{server.process.ip}:{PORT}{address}", encoded=True)
    async with aiohttp.ClientSession() as http, http.request(method, url, headers=named, allow_redirects=False) as got:
        return Answer(got.status, {name.lower(): value for name, value in got.headers.items()}, await got.read())


async def store(scene: Scene, path: str, data: bytes = OLD) -> None:
    await scene.write(path, data)
    await asyncio.sleep(STORED_S)


async def redirect(scene: Scene, path: str, **headers: str) -> str:
    url = urlsplit(json.loads((await ask(scene, scene.namenode, f"/fs{path}", **headers)).body)["location"])
    return f"{url.path}?{url.query}"


def encoded_layout(address: str) -> str:
    return layout_in(address.partition("?")[2])


@scenario()
async def test_a_small_file_is_served_without_the_namenode(scene: Scene) -> None:
    await store(scene, "/file")
    address = await redirect(scene, "/file")
    scene.kill(scene.namenode)
    first, second, third = scene.datanodes
    whole = await ask(scene, first, address)
    assert (whole.status, whole.body) == (200, OLD)
    part = await ask(scene, second, address, Range="bytes=10-19", If_Range=whole.headers["etag"])
    assert (part.status, part.body) == (206, OLD[10:20])
    assert (await ask(scene, third, address, If_None_Match=whole.headers["etag"])).status == 304
    assert (await ask(scene, third, address, If_Match='"other"')).status == 412
    head = await ask(scene, third, address, "HEAD")
    assert (head.status, head.headers["content-length"]) == (200, str(len(OLD)))


@scenario(1)
async def test_odd_names_empty_files_and_holes_are_served(scene: Scene) -> None:
    files = {"/page.html": OLD, "/" + quote("odd ?#&+=;%2F\r\n[ä].txt"): NEW, "/empty": b"", "/holes": OLD}
    for path, data in files.items():
        await scene.write(path, data)
    await scene.call("POST", "/fs/holes?op=truncate&size=9000")
    await scene.call("POST", "/fs/holes?op=append", NEW)
    files["/holes"] = OLD.ljust(9000, b"\0") + NEW
    await asyncio.sleep(STORED_S)
    (datanode,) = scene.datanodes
    for path, data in files.items():
        answer = await ask(scene, datanode, await redirect(scene, path))
        assert (answer.status, answer.body) == (200, data)
    saved = await ask(scene, datanode, await redirect(scene, "/page.html?download=true"))
    assert saved.headers["content-disposition"].startswith("attachment")
    address = await redirect(scene, "/page.html")
    assert (await ask(scene, datanode, address, Host="evil.example.org", User_Agent="Mozilla/5.0")).status == 403


@scenario(1)
async def test_a_changed_layout_is_refused(scene: Scene) -> None:
    await store(scene, "/file")
    await store(scene, "/secret", NEW)
    address, (datanode,) = await redirect(scene, "/file"), scene.datanodes
    own, other = encoded_layout(address), encoded_layout(await redirect(scene, "/secret"))
    later = encode_inline(msgspec.structs.replace(decode_inline(own), issued_ms=decode_inline(own).issued_ms + 1))
    without = await redirect(scene, "/file?redirect=false")
    forged = [address.replace(own, layout) for layout in (other, later, "", "x", f"{other}&layout={own}")]
    forged += [f"{without}&layout={other}", without.replace("&pass=", f"&layout={other}&pass=")]
    for one in forged:
        assert (await ask(scene, datanode, one)).status == 403, one
    assert (await ask(scene, datanode, f"{address}&layout={other}")).body == OLD


@scenario()
async def test_a_late_reader_gets_the_current_file(scene: Scene) -> None:
    for path in "/overwritten", "/moved", "/same":
        await store(scene, path)
    overwritten, moved, same = [await redirect(scene, path) for path in ("/overwritten", "/moved", "/same")]
    await scene.overwrite("/overwritten", NEW)
    await scene.call("POST", "/fs/moved?op=rename&to=/elsewhere")
    await scene.overwrite("/elsewhere", NEW)
    await asyncio.sleep(1.5)
    for datanode in scene.datanodes:
        assert (await ask(scene, datanode, overwritten)).body == NEW
        assert (await ask(scene, datanode, moved)).status == 410
        assert (await ask(scene, datanode, same)).body == OLD


@scenario(1)
async def test_a_reader_keeps_its_version_between_ranges(scene: Scene) -> None:
    await store(scene, "/file")
    address, (datanode,) = await redirect(scene, "/file"), scene.datanodes
    first = await ask(scene, datanode, address, Range="bytes=0-99")
    await store(scene, "/file", NEW)
    rest = await ask(scene, datanode, address, Range="bytes=100-", If_Range=first.headers["etag"])
    assert first.body + rest.body == OLD


@scenario(1)
async def test_date_conditions_use_the_current_mtime(scene: Scene) -> None:
    await store(scene, "/file")
    await scene.call("POST", "/fs/file?op=setattr&mtime=-1000")
    address, (datanode,) = await redirect(scene, "/file"), scene.datanodes
    date = (await ask(scene, datanode, address)).headers["last-modified"]
    assert date == "Wed, 31 Dec 1969 23:43:20 GMT"
    await scene.call("POST", "/fs/file?op=touch")
    assert (await ask(scene, datanode, address, If_Modified_Since=date)).status == 200


@scenario(4, DFS_REPLICATION="3")
async def test_a_block_that_is_absent_or_damaged_comes_from_a_peer(scene: Scene) -> None:
    await store(scene, "/file")
    (without,) = (one for one in scene.datanodes if not blocks(one))
    damaged, emptied, _ = (one for one in scene.datanodes if blocks(one))
    for path in blocks(damaged).values():
        with path.open("r+b") as block:
            block.write(b"rotten")
    for path in blocks(emptied).values():
        path.unlink()
    for datanode in damaged, emptied, without:
        answer = await ask(scene, datanode, await redirect(scene, "/file"))
        assert (answer.status, answer.body) == (200, OLD)


@scenario(1)
async def test_a_file_without_a_good_replica_is_an_error(scene: Scene) -> None:
    await store(scene, "/file")
    (datanode,) = scene.datanodes
    for path in blocks(datanode).values():
        with path.open("r+b") as block:
            block.write(b"rotten")
    answer = await ask(scene, datanode, await redirect(scene, "/file"))
    assert (answer.status, answer.headers["x-dfs-error"]) == (500, "EIO")


@scenario(1)
async def test_pipelined_downloads_are_answered_in_order(scene: Scene) -> None:
    await store(scene, "/old", b"<old>")
    await store(scene, "/new", b"<new>")
    old, new = await redirect(scene, "/old"), await redirect(scene, "/new")
    reader, writer = await asyncio.open_connection(scene.datanodes[0].process.ip, PORT)
    requests = [(old, ""), (old, ""), (new, ""), (old, "Range: bytes=0-\r\n"), (new, "Connection: close\r\n")]
    writer.write("".join(f"GET {one} HTTP/1.1\r\nHost: a\r\n{header}\r\n" for one, header in requests).encode())
    assert re.findall(rb"<(old|new)>", await reader.read()) == [b"old", b"old", b"new", b"old", b"new"]
    writer.close()


@scenario(1)
async def test_which_urls_carry_a_layout(scene: Scene) -> None:
    longest = "/" + "/".join([quote("ä" * 126)] * 2)  # the reader's alias takes the other 6 bytes
    files = {"/largest": bytes(range(256)) * (FILE_BYTES_MAX // 256), longest: OLD}
    files |= {"/large": files["/largest"] + b"x", f"/longer{longest}": OLD}
    for path, data in files.items():
        await scene.write(path, data)
    await asyncio.sleep(STORED_S)
    for path in "/largest", longest:
        address = await redirect(scene, path)
        assert encoded_layout(address)
        assert len(address) < 1800
    for path in "/large", f"/longer{longest}", "/largest?redirect=false":
        assert not encoded_layout(await redirect(scene, path))
    assert not encoded_layout(await redirect(scene, "/largest", User_Agent="Mozilla/5.0"))
