"""The limits in docs/limits.md match the constants in the code."""

from __future__ import annotations

import importlib
import re
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
ROW = re.compile(r"\| [^|]+ \| ([\d,]+)[^|]* \| `([\w.]+)\.(\w+)` \|")


@pytest.mark.parametrize(("documented", "module", "name"), ROW.findall((ROOT / "docs" / "limits.md").read_text()))
def test_documented_limit_matches_the_code(documented: str, module: str, name: str) -> None:
    assert getattr(importlib.import_module(f"dfslib.{module}"), name) == int(documented.replace(",", ""))
