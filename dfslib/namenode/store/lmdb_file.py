"""Verifies and reads a store's files without an engine.

py-lmdb's verifier checks the structure of a closed file without mapping it, so damage cannot crash the process. The
contents are then read through LMDB.
"""

from __future__ import annotations

import errno
import struct
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import islice
from pathlib import Path
from typing import Final

import lmdb
import lmdb.verify

from dfslib.errors import InputOutput
from dfslib.namenode.store.environment import DATA
from dfslib.namenode.store.map_size import initial_map_bytes
from dfslib.namenode.store.replay import read_any_log, replay
from dfslib.namenode.store.undo import past_commit
from dfslib.tree.transactions.engine import KEY_MAX, DamagedMetadata, ReadTxn
from dfslib.tree.transactions.memtable import Memtable

UNREADABLE: Final = frozenset({errno.EIO, errno.EBADMSG, getattr(errno, "EUCLEAN", errno.EIO)})
"""Errors with which a disk or a file system reports lost data."""

_META: Final = struct.Struct("=II16xIH42xIH50xQ")
"""The fields of a meta page after its header: magic, version, page size, flags of the free-page tree, the unused size
field and the flags of the main tree, and the transaction ID.
"""
_MAGIC: Final = 0xBEEFC0DE
_VERSION: Final = 1
_META_AT: Final = 16
_FREE_FLAGS: Final = 8
"""MDB_INTEGERKEY. The main tree has no flags; any flag would change how keys are sorted or values stored."""
_READ_BYTES: Final = 1 << 20
_KEYS_TOGETHER: Final = 100
"""The batch size of a scan. It is small because a value may have half a megabyte."""


class DamagedStore(Exception):
    """The store is damaged; the message says how."""


def read_through(path: Path, rest: Callable[[], object]) -> None:
    """Read a file sequentially into the page cache, calling `rest` after each MiB. Raises OSError."""
    with path.open("rb", buffering=0) as file:
        while file.read(_READ_BYTES):
            rest()


def is_lmdb_file(path: Path) -> bool:
    """Return whether a file starts like LMDB's data file. Raises OSError."""
    with path.open("rb") as file:
        return file.read(_META_AT + 4)[_META_AT:] == struct.pack("=I", _MAGIC)


def verify_at_rest(folder: Path) -> None:
    """Raise DamagedStore unless the pages, trees and free list of a closed store are intact.

    It takes about seven seconds per million files. Raises OSError.
    """
    try:
        problems = lmdb.verify.verify(str(folder / DATA))  # type: ignore[no-untyped-call]
        if not problems:
            _check_metas(folder / DATA)
    except lmdb.verify.VerifyError as error:
        raise DamagedStore(str(error)) from None
    except (ValueError, ArithmeticError, LookupError, RecursionError, MemoryError, struct.error) as error:
        raise DamagedStore(f"its page structure is invalid: {error!r}") from error
    if problems:
        raise DamagedStore(f"{problems[0]}" + (f", and {len(problems) - 1} more" if len(problems) > 1 else ""))


def _check_metas(path: Path) -> None:
    """Check that the two meta pages, which transactions write in turn, have consecutive transaction IDs.

    Otherwise LMDB could silently continue from the older one and lose a commit. Other LMDB versions are not checked.
    """
    with path.open("rb") as file:
        numbers = []
        page_size = 0
        for page in (0, 1):
            file.seek(page * page_size + _META_AT)
            magic, version, page_size, free_flags, no_size, flags, number = _META.unpack(file.read(_META.size))
            if (magic, version) != (_MAGIC, _VERSION):
                return
            if (free_flags, no_size, flags) != (_FREE_FLAGS, 0, 0):
                raise DamagedStore(f"meta page {page} has unexpected flags")
            numbers.append(number)
    if abs(numbers[0] - numbers[1]) != 1 and numbers != [0, 0]:
        raise DamagedStore(
            f"its meta pages have transaction IDs {numbers[0]} and {numbers[1]}, which are not consecutive"
        )


@contextmanager
def reading(folder: Path, undo: int | None = None, *, with_log: bool = True) -> Iterator[ReadTxn]:
    """Open a store read-only and yield a snapshot of its last commit. This process must not have it open.

    `with_log` includes the commits in its log, and requires that no process has the store open. `undo` is as in
    `past_commit`. Raises DamagedStore, also during the read. A truncated file or an invalid page number may instead
    kill the process with SIGBUS or SIGSEGV.
    """
    try:
        map_bytes = initial_map_bytes(folder / DATA)
        env = lmdb.open(str(folder), map_size=map_bytes, readonly=True, create=False, max_spare_txns=1)
        try:
            with past_commit(env, undo) as commit:
                yield _logged(folder, commit).over(commit) if with_log else commit
        finally:
            env.close()
    except (lmdb.MemoryError, lmdb.MapResizedError) as error:  # no sign of damage
        raise OSError(errno.ENOMEM, f"cannot map the metadata in {folder}: {error}") from error
    except lmdb.Error as error:
        raise DamagedStore(f"LMDB cannot read it: {error}") from error
    except DamagedMetadata as error:
        raise DamagedStore(str(error)) from error


def _logged(folder: Path, store: ReadTxn) -> Memtable:
    try:
        return replay(store, read_any_log(folder))
    except InputOutput as error:
        raise DamagedStore(str(error)) from error
    except OSError as error:
        if error.errno not in UNREADABLE:
            raise
        raise DamagedStore(f"its log cannot be read: {error.strerror}") from error


def scan_checked(txn: ReadTxn) -> Iterator[list[tuple[bytes, bytes]]]:
    """Yield all keys and values in sorted batches. Raises DamagedStore if a key is out of order or a lookup misses it.

    The lookup is needed because a scan does not show damage to a branch page.
    """
    last, scan, get = b"", txn.scan(b"", b"\xff" * KEY_MAX), txn.get
    while some := list(islice(scan, _KEYS_TOGETHER)):
        for key, value in some:
            if key <= last:
                raise DamagedStore(f"key {key!r} is out of order after {last!r}")
            if get(key) != value:
                raise DamagedStore(f"a lookup does not find key {key!r}")
            last = key
        yield some
