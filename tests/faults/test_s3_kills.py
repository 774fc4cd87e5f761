"""A gateway, a datanode and the leader are killed under S3 load, and nothing that was acknowledged is lost."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import count
from pathlib import Path
from random import Random
from typing import Any

import pytest
from botocore.exceptions import BotoCoreError, ClientError

from tests.cluster.harness.group import Group
from tests.cluster.harness.real_cluster import wait_until
from tests.cluster.harness.s3_gateway import Bucket, running_gateway

SIZES = {"inline": 900, "block": 400_000, "staged": 17 << 20, "parts": (5 << 20) + 77}


@pytest.fixture
def group(tmp_path: Path) -> Iterator[Group]:
    made = Group(tmp_path, datanodes=3)
    try:
        made.start()
        made.wait_ready()
        yield made
    finally:
        made.stop()


def content(key: str) -> bytes:
    size = SIZES[key.partition("/")[0]]
    return (Random(key).randbytes(1009) * (size // 1009 + 1))[:size]


class Load:
    """Writers that send each request to the gateways in turn until one acknowledges it."""

    def __init__(self, pair: list[Bucket]) -> None:
        self._pair = pair
        self._turns = count()
        self.written: dict[str, list[str]] = {kind: [] for kind in SIZES}
        self.stop = threading.Event()

    def retried(self, request: Callable[..., Any], *arguments: Any) -> Any:
        results = []

        def attempt() -> bool:
            try:
                with suppress(BotoCoreError):  # the gateway is dead
                    results.append(request(self._pair[next(self._turns) % 2], *arguments))
            except ClientError as error:
                if error.response["ResponseMetadata"]["HTTPStatusCode"] != 503:
                    raise
            return bool(results)

        wait_until(attempt, "a gateway acknowledges the request")
        return results[0]

    def write(self, kind: str) -> None:
        while not self.stop.wait(SIZES[kind] / (20 << 20)):  # at most 20 MiB/s each, so that the disk does not fill
            data = content(key := f"{kind}/{len(self.written[kind])}")
            if kind == "parts":
                upload = self.retried(Bucket.begin, key)
                pieces = enumerate((data[: 5 << 20], data[5 << 20 :]), 1)
                self.retried(Bucket.complete, upload, [self.retried(Bucket.part, upload, *one) for one in pieces])
            else:
                self.retried(Bucket.put, key, data)
            self.written[kind].append(key)


def test_nothing_acknowledged_is_lost(group: Group) -> None:
    with running_gateway(group) as one, running_gateway(group, "s3b") as two, group.client() as dfs:
        first = Bucket.create(one, dfs.create_s3_key())
        second = Bucket(two, first.key, first.name)
        upload, load = first.begin("parts/early"), Load([first, second])
        early = first.part(upload, 1, content("parts/early")[: 5 << 20])
        with ThreadPoolExecutor(len(SIZES)) as pool:
            writers = [pool.submit(load.write, kind) for kind in SIZES]

            def progress() -> None:
                before = {kind: len(keys) for kind, keys in load.written.items()}
                wait_until(
                    lambda: (
                        any(writer.done() for writer in writers)
                        or all(len(keys) > before[kind] + 1 for kind, keys in load.written.items())
                    ),
                    "every writer makes progress",
                )

            try:
                for victim in (lambda: one, lambda: group.datanodes[0], group.leader):
                    progress()
                    victim().kill()
                progress()
                one.start()
                progress()
            finally:
                load.stop.set()
            for writer in writers:
                writer.result()
        second.complete(upload, [early, second.part(upload, 2, content("parts/early")[5 << 20 :])])
        keys = sorted(["parts/early", *(key for keys in load.written.values() for key in keys)])
        assert first.listed() == keys
        assert [key for key in keys if first.get(key) != content(key)] == []
        group.datanodes[0].start()
        wait_until(lambda: dfs.fsck().healthy, "every block has its replicas")
        assert "Traceback" not in one.log.read_text() + two.log.read_text()
