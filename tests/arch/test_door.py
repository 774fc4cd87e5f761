"""A client comes to the metadata by one door only (namenode/operations/service.py)."""

from __future__ import annotations

import ast
from pathlib import Path

NAMENODE = Path(__file__).resolve().parents[2] / "dfslib/namenode"
ITS_OWN = {
    "files/lifecycle.py",
    "files/uploads.py",
    "sessions/writeback.py",
    "sessions/leases.py",
    "sessions/quota_grants.py",
    "sessions/table.py",
}
"""They fill the lifecycle queue, expire uploads, reserve inode numbers, clear returned leases, grant quota, and begin
and end sessions. None of these is part of the tree."""


def transacting(path: Path) -> bool:
    """Whether a module asks an engine for a transaction."""
    calls = (node.func for node in ast.walk(ast.parse(path.read_bytes())) if isinstance(node, ast.Call))
    return any(isinstance(called, ast.Attribute) and called.attr == "transact" for called in calls)


def test_only_the_door_leads_to_a_transaction() -> None:
    faces = [
        path
        for folder in ("api/http/files", "files", "api/page", "sessions", "operations")
        for path in (NAMENODE / folder).rglob("*.py")
    ]
    found = {path.relative_to(NAMENODE).as_posix() for path in faces if transacting(path)}
    assert found == {"operations/service.py"} | ITS_OWN
