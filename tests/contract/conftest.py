"""What the tests of disks that fail share."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.cluster.harness.sick_disk import SickDisk


@pytest.fixture(params=["no journal", "journal"])
def disk(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[SickDisk]:
    with closing(SickDisk(tmp_path, journal=request.param == "journal")) as made:
        yield made
