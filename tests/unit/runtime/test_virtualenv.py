"""The Python of a checkout, for users who did not make it."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import pytest

from dfslib.runtime.virtualenv import use_project_virtualenv

NOBODY = 65534


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can be somebody else")
def test_who_may_not_use_the_python_of_a_checkout_is_told_so(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    tmp_path.chmod(0o700)
    monkeypatch.setattr(sys, "prefix", sys.base_prefix)
    os.seteuid(NOBODY)
    try:
        with pytest.raises(SystemExit, match="a Python that you cannot access"):
            use_project_virtualenv(str(tmp_path / "dfs.py"))
    finally:
        os.seteuid(0)
