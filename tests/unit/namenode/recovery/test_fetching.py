"""Addresses of files that lie here."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from dfslib.namenode.recovery.restore.fetching import address_here, path_here


@pytest.mark.parametrize("name", [b"store/a", b"a b%20?x#y", "größe".encode(), b"\xff"])
def test_a_file_that_lies_here_is_found_by_its_address(name: bytes) -> None:
    path = Path(os.fsdecode(name))
    assert path_here(address_here(path)) == Path.cwd() / path
