"""The keys that a datanode was given, on its volume (security/key_file.py).

A namenode that has lost its root key gives new ones; one that comes back with an older root is spoken to with the key
that came from there. A file of its own: a release that knows nothing of it leaves it as it is.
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
    """For one thread at a time."""

    def __init__(self, root: Path, disk: Disk) -> None:
        """`root` is the volume's folder. Raises OSError."""
        self._disk = disk
        self._path = root / NAME
        self._file = _read(self._path)

    @property
    def keys(self) -> list[Key]:
        """The latest last."""
        return self._file.keys

    @property
    def has_met_secret(self) -> bool:
        return self._file.has_met_secret

    def of(self, root: str) -> Key | None:
        """The one that comes from this root key."""
        return next((key for key in self.keys if key.root == root), None)

    def add(self, key: Key) -> None:
        """Durable when it returns: the namenode refuses whoever has lost a key that it has seen. Raises OSError."""
        keys = [*(one for one in self.keys if one.root != key.root), key][-_KEYS_MAX:]
        self._write(KeyFile(keys, self.has_met_secret))

    def note_secret(self) -> None:
        """A namenode has shown that it has the datanode's secret. Raises OSError."""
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
        # The namenode says what is to be done, if it does not take this for the datanode any more.
        log.warning(event("keys of the volume cannot be read", path=path, reason=error))
        return KeyFile()
