"""Reclaim tokens ("receipts"), with which a mount proves that it had opened a file or held a lock.

A mount with a scoped token presents them after losing its session. The file may have been unlinked or moved out of
scope by then, and must stay open anyway. These tokens expire, which limits the use of a stolen one, and mounts renew
them in time.

A reservation's token proves that a range of inode numbers is the mount's. It gives access to no file.

A lock's token says what was granted and when. After a restart, the later grant wins between conflicting claims.
"""

from __future__ import annotations

import hmac
import struct
from typing import Final, NamedTuple

from dfslib.model import InodeId
from dfslib.namenode.operations.principal import Principal
from dfslib.security.keys import Root, RootKey, mac
from dfslib.wire.session import LOCK_END, Numbers, SetLock

LASTS_S: Final = 7 * 86400
"""A token's lifetime. A mount keeps its open files through a namenode outage that is a few days shorter than this."""
_GRANT: Final = struct.Struct(">Q?QQ")
_MAC_BYTES: Final = 16


class LockGrant(NamedTuple):
    """A lock on bytes [start, end] that was granted at `stamp` (runtime.stamps)."""

    stamp: int
    write: bool
    start: int
    end: int


class ReclaimTokens:
    def __init__(self, root: Root) -> None:
        self._root = root

    def receipt(self, ino: InodeId, who: Principal, now_s: float) -> str:
        """Return a reclaim token for an open file, valid for any client with the same scope and user as `who`. `now_s`
        is Unix time.
        """
        return _receipt(self._root.first, ino, who, f"{int(now_s) + LASTS_S:x}")

    def is_valid_open_token(self, text: str, ino: InodeId, who: Principal, now_s: float) -> bool:
        """Return whether `text` is an unexpired reclaim token for this file and client, from an accepted root key."""
        end = text.partition(".")[0]
        is_ours = any(
            hmac.compare_digest(text.encode(), _receipt(key, ino, who, end).encode()) for key in self._root.keys
        )
        return is_ours and now_s < int(end, 16)

    def reservation(self, first: InodeId, end: InodeId) -> Numbers:
        """Return the reserved inode numbers [first, end) with their reclaim token."""
        return Numbers(first, end, _numbers_receipt(self._root.first, first, end))

    def is_valid_reservation(self, numbers: Numbers) -> bool:
        expected = (_numbers_receipt(key, numbers.first, numbers.end) for key in self._root.keys)
        return any(hmac.compare_digest(numbers.receipt, one) for one in expected)

    def lock_receipt(self, request: SetLock, grant: LockGrant) -> bytes:
        return _lock_receipt(self._root.first, request, _GRANT.pack(*grant))

    def lock_grant(self, claim: SetLock) -> LockGrant | None:
        """Return the lock grant that the reclaim token in `claim` proves, or None if the token is invalid or covers
        other bytes.
        """
        packed = claim.receipt[: _GRANT.size]
        if not any(hmac.compare_digest(claim.receipt, _lock_receipt(key, claim, packed)) for key in self._root.keys):
            return None
        grant = LockGrant(*_GRANT.unpack(packed))
        return grant if claim.flock or (grant.start <= claim.start and min(claim.end, LOCK_END) <= grant.end) else None


def _numbers_receipt(key: RootKey, first: InodeId, end: InodeId) -> bytes:
    return mac(key.of_open_files(), "numbers", str(first), str(end))[:_MAC_BYTES]


def _lock_receipt(key: RootKey, request: SetLock, grant: bytes) -> bytes:
    return grant + mac(key.of_locks(), str(request.ino), str(request.flock), str(request.owner), grant)[:_MAC_BYTES]


def _receipt(key: RootKey, ino: InodeId, who: Principal, end: str) -> str:
    """Build a reclaim token. `end` is its expiry in Unix seconds, in hexadecimal."""
    return f"{end}.{mac(key.of_open_files(), str(ino), who.bounds, end).hex()}"
