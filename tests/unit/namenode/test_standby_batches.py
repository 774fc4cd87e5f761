"""How a file beside the store is cut into messages for a datanode that begins to follow."""

from __future__ import annotations

from pathlib import Path

import pytest

from dfslib.namenode.recovery.recent import Written
from dfslib.namenode.recovery.standby import _appends
from dfslib.wire.frames import frame
from dfslib.wire.log import BATCH_BYTES

HALF, LARGE = BATCH_BYTES // 2, 2 * BATCH_BYTES


@pytest.mark.parametrize("sizes", [[], [[1, 2]], [[HALF, HALF], [1]], [[1], [LARGE], [LARGE], [1, 1]]])
def test_only_a_record_that_is_alone_makes_one_too_long(tmp_path: Path, sizes: list[list[int]]) -> None:
    written = (tmp_path / "file").write_bytes(b"".join(frame(bytes(size)) for batch in sizes for size in batch))
    appends = _appends(Written(tmp_path / "file", written), "name")
    assert [list(map(len, append.records)) for append in appends] == sizes
