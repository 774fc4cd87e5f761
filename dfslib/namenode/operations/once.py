"""Exactly-once execution of requests that a client retries because the response was lost.

The client gives a request an id and reuses it for retries. The result is stored in the transaction that does the work,
and is kept for ten minutes. A failed request has changed nothing, so its retry runs again. A fingerprint is stored with
the result, and a different request with the same id is refused.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

import msgspec

from dfslib.errors import InvalidArgument
from dfslib.model import Attr
from dfslib.namenode.operations.fingerprints import Fingerprint, Identity
from dfslib.tree import keys, records
from dfslib.tree.operations.operation import Done
from dfslib.tree.transactions.engine import ReadTxn, Txn, prefix_end

_ID_MAX: Final = 64
KEEP_S: Final = 600.0
"""How long results are kept: longer than any client retries."""


class Remembered(NamedTuple):
    """The stored result of a request. `fingerprint` is None if the request had none."""

    attr: Attr | None
    created: bool = False
    fingerprint: Fingerprint | None = None

    @property
    def done(self) -> Done:
        return Done(self.attr, self.created)


_encode = msgspec.msgpack.encode
_decode = msgspec.msgpack.Decoder(Remembered).decode


def check_request_id(text: str | None) -> bytes | None:
    """Validate the value of a request id header and return it as bytes. Raises InvalidArgument."""
    if text is None:
        return None
    if not 0 < len(text) <= _ID_MAX or not text.isascii() or not text.isprintable():
        raise InvalidArgument(f"a request id must have 1 to {_ID_MAX} printable ASCII characters")
    return text.encode()


def find_remembered(txn: ReadTxn, request_id: bytes) -> Remembered | None:
    """Return the stored result and fingerprint of the request with this id, if any."""
    data = txn.get(keys.request(request_id))
    return None if data is None else _decode(data)


def find_done(txn: ReadTxn, request_id: bytes) -> Done | None:
    """Return the stored result of the request with this id, if any."""
    found = find_remembered(txn, request_id)
    return None if found is None else found.done


def once(txn: Txn, identity: Identity | None, fn: Callable[[], Done], stamp: Callable[[], int]) -> tuple[Done, bool]:
    """Run `fn` and store its result, unless the request was already done. Return the result and whether it was.

    Without an `identity`, `fn` always runs. `stamp` returns the timestamp for expiry (runtime.stamps). Raises
    RequestIdReused, without running `fn`, if a different request has used the id.
    """
    if identity is None:
        return fn(), False
    if (before := find_remembered(txn, identity.id)) is not None:
        identity.check(before.fingerprint)
        return before.done, True
    earlier = _find_earlier(txn, identity)
    done = fn() if earlier is None else earlier
    _remember(txn, identity.id, _encode(Remembered(*done, identity.fingerprint)), stamp())
    return done, earlier is not None


def _find_earlier(txn: ReadTxn, identity: Identity) -> Done | None:
    for request_id in identity.earlier:
        done = find_done(txn, request_id)
        if done is not None and identity.about in (None, None if done.attr is None else done.attr.ino):
            return done
    return None


def _remember(txn: Txn, request_id: bytes, record: bytes, stamp: int) -> None:
    txn.put(keys.request(request_id), record)
    records.put_state(txn, keys.request_time(stamp, request_id))


def expire(txn: Txn, limit: int, horizon: int) -> int:
    """Delete up to `limit` stored results whose stamps are at most `horizon`, and return how many."""
    expired = 0
    for key, _ in txn.scan(keys.REQUEST_TIMES, keys.request_time(horizon + 1, b"")):
        if expired == limit:
            break
        txn.delete(key)
        txn.delete(keys.request(keys.request_of(key)))
        expired += 1
    return expired


def last_stamp(txn: ReadTxn, since: int) -> int:
    """Return the highest stamp of any stored result, or `since` if that is higher."""
    last = since
    for key, _ in txn.scan(keys.request_time(since, b""), prefix_end(keys.REQUEST_TIMES)):
        last = keys.request_stamp(key)
    return last
