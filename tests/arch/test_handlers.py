"""Who catches a bad message catches `UNDECODABLE` (wire/undecodable.py): msgspec raises more than its own errors."""

from __future__ import annotations

import ast
from pathlib import Path


def test_no_handler_names_the_errors_of_msgspec_alone() -> None:
    named = [
        f"{path.name}:{node.lineno}"
        for path in (Path(__file__).parents[2] / "dfslib").rglob("*.py")
        for node in ast.walk(ast.parse(path.read_bytes()))
        if isinstance(node, ast.ExceptHandler) and node.type and "msgspec" in ast.unparse(node.type)
    ]
    assert named == []
