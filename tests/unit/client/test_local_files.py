"""What is written to a local file is all there, and of one content."""

from __future__ import annotations

import io
from pathlib import Path
from typing import Any

from dfslib.client.part_files import RESUME_FROM_BYTES, PartFile
from dfslib.client.special_files import write_all


def test_a_file_that_takes_a_part_is_given_the_rest(tmp_path: Path) -> None:
    class Short(io.FileIO):
        def write(self, data: Any) -> int:
            return super().write(data[:3])

    with Short(tmp_path / "file", "wb") as file:
        write_all(file, b"0123456789")
    assert (tmp_path / "file").read_bytes() == b"0123456789"


def test_a_part_that_was_begun_anew_is_not_taken_for_the_content_of_before(tmp_path: Path) -> None:
    part = PartFile(str(tmp_path / "file"), RESUME_FROM_BYTES, "first")
    part.restart()
    part.write(b"of the second")
    part.close()
    again = PartFile(str(tmp_path / "file"), RESUME_FROM_BYTES, "first")
    again.close()
    assert again.offset == 0
