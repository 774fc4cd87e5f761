"""Files of many extents in batches and archives: the namenode tells a datanode no more of them than it needs now."""

from __future__ import annotations

import asyncio
import io
import tarfile

import pytest
import requests

from dfslib.model import ROOT, FileType
from dfslib.wire import messages, routes
from dfslib.wire import session as wire
from dfslib.wire.batch_layouts import LayoutsBody, LayoutsRequest
from dfslib.wire.messages import BatchPart, LayoutBody
from tests.cluster.api.test_sessions import Client
from tests.cluster.harness.leave import speaking_for
from tests.cluster.harness.plain_http import call
from tests.cluster.harness.real_cluster import Cluster
from tests.deadline import DEADLINE_S

EXTENTS = 2000
FILES = [f"/many/{number:02}" for number in range(24)]
"""Their layouts together are longer than one answer."""


def content_of(number: int) -> bytes:
    """A hole follows each byte but the last."""
    return b"\0".join(bytes([1 + (number + at) % 255]) for at in range(EXTENTS))


@pytest.fixture(scope="module", autouse=True)
def files(cluster: Cluster) -> None:
    async def write() -> None:
        client = Client(cluster.url)
        await client.connect()
        many = (await client.attributes(wire.Create(ROOT, b"many", FileType.DIRECTORY, 0o755, 0, 0))).attr.ino
        for number in range(len(FILES)):
            ino = (await client.attributes(wire.Create(many, b"%02d" % number, FileType.FILE, 0o644, 0, 0))).attr.ino
            data = content_of(number)
            await client.attributes(
                wire.Write(ino, [wire.Piece(at, data[at : at + 1]) for at in range(0, len(data), 2)])
            )
        await client.close()

    asyncio.run(write())


def layouts(cluster: Cluster, asked: messages.BatchBody) -> list[LayoutBody | None]:
    """As the first datanode is told them."""
    asking = speaking_for(cluster, cluster.datanodes[0])
    answer = asking.ask("POST", routes.CLUSTER_LAYOUTS, messages.encode(asked))
    return messages.decode(answer.body, LayoutsBody).layouts


def unpacked(answer: requests.Response) -> list[bytes]:
    with tarfile.open(fileobj=io.BytesIO(answer.content)) as archive:
        return [file.read() for member in archive if (file := archive.extractfile(member))]


def test_a_part_has_its_own_extents_alone(cluster: Cluster) -> None:
    parts = [BatchPart(FILES[0], 10, 11), BatchPart(FILES[0], 100, 300), BatchPart(FILES[0], 9, 3)]
    found = layouts(cluster, messages.BatchBody(parts))
    assert [len(layout.extents) for layout in found if layout] == [1, 100, 0]


def test_long_layouts_are_left_out_for_who_asks_again_and_short_ones_never(cluster: Cluster) -> None:
    parts = [*map(BatchPart, FILES), BatchPart(FILES[0], 0, 10)]
    first, *_, last_long, short = layouts(cluster, LayoutsRequest(parts, is_bounded=True))
    assert (first is None, last_long is None, short is None) == (False, True, False)
    assert None not in layouts(cluster, messages.BatchBody(parts)), "an older datanode does not ask again"


def test_a_batch_has_all_bytes(cluster: Cluster) -> None:
    spans = [(0, None), (3, 1001), (2 * EXTENTS - 50, 1 << 62), (1 << 62, None), (9, 3)]
    parts = [BatchPart(path, *span) for span in spans for path in FILES]
    answer = requests.post(f"{cluster.url}batch", messages.encode(messages.BatchBody(parts)), timeout=DEADLINE_S)
    assert unpacked(answer) == [content_of(number)[start:end] for start, end in spans for number in range(len(FILES))]


def test_one_that_is_missing_behind_those_left_out_is_told_before_anything_is_sent(cluster: Cluster) -> None:
    batch = messages.BatchBody([*map(BatchPart, FILES), BatchPart("/many/none")])
    assert requests.post(f"{cluster.url}batch", messages.encode(batch), timeout=DEADLINE_S).status_code == 404


def test_a_path_is_parsed_at_its_turn(cluster: Cluster) -> None:
    """To parse all of them at once takes seconds."""
    batch = messages.BatchBody([BatchPart("/many/none"), BatchPart("/%zz")])
    assert requests.post(f"{cluster.url}batch", messages.encode(batch), timeout=DEADLINE_S).status_code == 404


def test_an_archive_has_all_bytes(cluster: Cluster) -> None:
    answer = requests.get(f"{cluster.url}fs/many?archive=tar", timeout=DEADLINE_S)
    assert unpacked(answer) == [content_of(number) for number in range(len(FILES))]


def test_each_block_is_told_once(cluster: Cluster) -> None:
    ino = call(cluster.url, "HEAD", f"/fs{FILES[0]}").headers["x-dfs-inode"]
    (block,) = call(cluster.url, "GET", f"{routes.CLUSTER_COPIES}/{ino}").json()["blocks"]
    assert block["urls"]
