"""Persistent storage of the keys that the namenode has issued to this datanode (format: security/key_file.py).

A namenode that lost its root key issues new keys. Earlier keys are kept in case a namenode returns with an older root.
The keys have a separate file so that older releases leave them intact.
"""

from __future__ import annotations

import logging
from pathlib import Path
from typing import Final

from dfslib.runtime.disk import Disk
from dfslib.runtime.logs import event
from dfslib.security.key_file import NAME, Key, KeyFile, decode_keys, encode_keys

log = logging.getLogger("dfs.volume")

_KEYS_MAX: Final = 8


class KeyRing:
    """The datanode's keys, at most one per root key. Not thread-safe."""

    def __init__(self, root: Path, disk: Disk) -> None:
        """Load the keys stored in the volume directory `root`. Raises OSError."""
        self._disk = disk
        self._path = root / NAME
        self._file = _read(self._path)

    @property
    def keys(self) -> list[Key]:
        """The stored keys, newest last."""
        return self._file.keys

    @property
    def has_met_secret(self) -> bool:
        return self._file.has_met_secret

    def of(self, root: str) -> Key | None:
        """Return the stored datanode key that was derived from the cluster root key named `root`, or None."""
        return next((key for key in self.keys if key.root == root), None)

    def add(self, key: Key) -> None:
        """Store a key durably: once it is used, the namenode rejects a datanode that has lost it. Raises OSError."""
        keys = [*(one for one in self.keys if one.root != key.root), key][-_KEYS_MAX:]
        self._write(KeyFile(keys, self.has_met_secret))

    def note_secret(self) -> None:
        """Durably record that a namenode has proved that it has the cluster secret. Raises OSError."""
        self._write(KeyFile(self.keys, has_met_secret=True))

    def _write(self, file: KeyFile) -> None:
        self._disk.replace_file(self._path, encode_keys(file), private=True)
        self._file = file


def _read(path: Path) -> KeyFile:
    try:
        return decode_keys(path.read_bytes())
    except FileNotFoundError:
        return KeyFile()
    except ValueError as error:
        # If the namenode then rejects this datanode, its error explains what to do.
        log.warning(event("the volume's key file cannot be read", path=path, reason=error))
        return KeyFile()
