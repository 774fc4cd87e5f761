"""Derive operator tokens from the cluster's root key, for users who can read it on the namenode's machine."""

from __future__ import annotations

import time
from collections.abc import Mapping
from pathlib import Path

from dfslib.config import ConfigError, load
from dfslib.errors import NoToken
from dfslib.runtime.shown_token import TokenSource
from dfslib.security.keys import ROOT_FILE, root_of
from dfslib.security.tokens import operator_token


def token_from_folder(folder: Path) -> TokenSource:
    """Return a token source that reads the root key from the namenode's data directory on each use.

    It gives no token while the key is missing, because a starting namenode has not written it yet.
    """

    def token() -> str:
        try:
            return _token((folder / ROOT_FILE).read_bytes().strip())
        except FileNotFoundError:
            return ""
        except OSError as error:
            raise NoToken(f"the cluster's key {folder / ROOT_FILE} cannot be read: {error.strerror}") from error

    return token


def token_from_secret(file: str) -> TokenSource:
    """Return a token source for the cluster secret in `file`. Raises ConfigError if the file is invalid."""
    secrets: tuple[bytes, ...] = load({"DFS_SECRET_FILE": file}, "DFS_SECRET_FILE")["DFS_SECRET_FILE"]
    return lambda: _token(secrets[0])


def token_from_environment(env: Mapping[str, str], folder: Path | None = None) -> TokenSource | None:
    """Return a token source for DFS_SECRET_FILE, or else for the key in `folder` or DFS_DB_PATH, or None."""
    if env.get("DFS_SECRET_FILE"):
        try:
            return token_from_secret(env["DFS_SECRET_FILE"])
        except ConfigError:
            return None
    folder = folder or (Path(env["DFS_DB_PATH"]) if env.get("DFS_DB_PATH") else None)
    return None if folder is None else token_from_folder(folder)


def _token(secret: bytes) -> str:
    """Derive a fresh operator token, which is valid only for a short time."""
    return operator_token(root_of(secret), time.time())
