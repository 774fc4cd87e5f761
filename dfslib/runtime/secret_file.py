"""Reloads the cluster secrets (DFS_SECRET_FILE) while a server runs."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from dfslib.config import load
from dfslib.security.keys import RootKey, root_of

_NAME: Final = "DFS_SECRET_FILE"


def read_secrets(path: str) -> Sequence[RootKey]:
    """Read the secret file, and return the root keys derived from it. Raises ConfigError."""
    return root_of(*load({_NAME: path}, _NAME)[_NAME]).keys
