"""Where a cluster's keys come from."""

from __future__ import annotations

import stat
from pathlib import Path
from random import Random

import pytest

from dfslib.errors import InputOutput
from dfslib.namenode.access.root_key import open_root
from dfslib.runtime.system import DISK
from dfslib.security.keys import ROOT_FILE, root_of


def test_it_is_made_once_and_for_its_owner_alone(tmp_path: Path) -> None:
    first = open_root(tmp_path, None, Random(1), DISK).keys
    assert open_root(tmp_path, None, Random(2), DISK).keys == first
    assert stat.S_IMODE((tmp_path / ROOT_FILE).stat().st_mode) == 0o600
    (tmp_path / ROOT_FILE).unlink()
    assert open_root(tmp_path, None, Random(2), DISK).keys != first


def test_a_secret_goes_before_it_and_leaves_nothing_on_the_disk(tmp_path: Path) -> None:
    root = open_root(tmp_path, root_of(b"a secret of an operator"), Random(1), DISK)
    assert root.keys == open_root(tmp_path, root_of(b"a secret of an operator"), Random(2), DISK).keys
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("text", [b"", b"0a" * 31])
def test_what_is_no_key_any_more_is_refused(tmp_path: Path, text: bytes) -> None:
    (tmp_path / ROOT_FILE).write_bytes(text)
    with pytest.raises(InputOutput, match=r"cluster\.key"):
        open_root(tmp_path, None, Random(1), DISK)
