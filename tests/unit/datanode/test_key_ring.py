"""The keys on a datanode's volume."""

from __future__ import annotations

import stat
from pathlib import Path

import pytest

from dfslib.peer.enrolment.key_ring import KeyRing
from dfslib.runtime.system import DISK
from dfslib.security.key_file import NAME, Key


def key(root: str, salt: str = "1") -> Key:
    return Key(root, salt, "0a" * 32)


def test_one_for_each_root_the_latest_last_and_for_nobody_else(tmp_path: Path) -> None:
    ring = KeyRing(tmp_path, DISK)
    assert ring.of("a") is None
    for added in (key("a"), key("b"), key("a", "2")):
        ring.add(added)
    assert KeyRing(tmp_path, DISK).keys == [key("b"), key("a", "2")]
    assert KeyRing(tmp_path, DISK).of("a") == key("a", "2")
    assert stat.S_IMODE((tmp_path / NAME).stat().st_mode) == 0o600
    for number in range(20):
        ring.add(key(f"root{number}"))
    assert [one.root for one in KeyRing(tmp_path, DISK).keys] == [f"root{number}" for number in range(12, 20)]


def test_no_log_has_a_key() -> None:
    assert "0a0a" not in f"{key('a')} {[key('a')]!r}"


@pytest.mark.parametrize("text", ["", "{", '{"keys": [{"root": "a", "salt": "b", "key": "short"}]}'])
def test_a_file_that_is_none_is_told_of_and_replaced(
    tmp_path: Path, text: str, caplog: pytest.LogCaptureFixture
) -> None:
    (tmp_path / NAME).write_text(text)
    ring = KeyRing(tmp_path, DISK)
    assert ring.keys == []
    assert "cannot be read" in caplog.text
    ring.add(key("a"))
    assert KeyRing(tmp_path, DISK).keys == [key("a")]
