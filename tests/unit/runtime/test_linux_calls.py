"""The calls do the same, whether Python has them or not."""

from __future__ import annotations

import errno
import fcntl
import os
import re
from pathlib import Path

import pytest

from dfslib.runtime import linux_calls
from dfslib.runtime.linux_calls import F_GET_SEALS, copy_file_range, memfd_create, read_without_waiting

FAR = 5 << 30
"""More than 32 bits hold."""


@pytest.fixture(params=["as it is", "as conda's"])
def python(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    if request.param == "as conda's":
        for name in ("RWF_NOWAIT", "copy_file_range", "memfd_create"):
            monkeypatch.delattr(os, name, raising=False)


@pytest.mark.usefixtures("python")
def test_bytes_are_copied_where_they_are_asked_for(tmp_path: Path) -> None:
    with (tmp_path / "source").open("w+b") as source, (tmp_path / "target").open("w+b") as target:
        os.pwrite(source.fileno(), b"abcdef", FAR)
        assert copy_file_range(source.fileno(), target.fileno(), 3, FAR + 1, 2 * FAR) == 3
        assert os.pread(target.fileno(), 9, 2 * FAR) == b"bcd"


@pytest.mark.usefixtures("python")
def test_bytes_are_read_where_they_are_asked_for(tmp_path: Path) -> None:
    with (tmp_path / "source").open("w+b") as source:
        os.pwrite(source.fileno(), b"abcdef", FAR)
        try:
            assert read_without_waiting(source.fileno(), bytearray(6), FAR + 5) == 1
        except OSError as error:
            if error.errno != errno.EOPNOTSUPP:
                raise
            pytest.skip("this file system cannot tell whether a read would wait")
        buffer = bytearray(b"......")
        assert read_without_waiting(source.fileno(), memoryview(buffer)[1:4], FAR + 2) == 3
        assert buffer == b".cde.."
        assert read_without_waiting(source.fileno(), bytearray(), 0) == 0


@pytest.mark.usefixtures("python")
def test_a_read_that_would_wait_says_so() -> None:
    with os.fdopen(os.eventfd(0), "rb") as never, pytest.raises(BlockingIOError):
        read_without_waiting(never.fileno(), bytearray(8), -1)


@pytest.mark.usefixtures("python")
def test_a_file_in_memory_can_be_sealed_and_is_not_inherited() -> None:
    with os.fdopen(memfd_create("test"), "rb") as memory:
        assert fcntl.fcntl(memory, F_GET_SEALS) == 0
        assert not os.get_inheritable(memory.fileno())


def test_no_other_module_counts_on_python_for_them() -> None:
    lacking = re.compile(r"\b(os|signal|fcntl)\.(RWF_|MFD_|memfd_|pidfd_|copy_file_range|getrandom|F_\w*SEAL)")
    ours = Path(linux_calls.__file__)
    assert [path for path in ours.parents[1].rglob("*.py") if lacking.search(path.read_text())] == [ours]
