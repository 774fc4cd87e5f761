"""Requests that are sent again because their answer was lost: done once, answered alike.

A client gives a request an id and uses it again for the repetition. The answer is kept in the very
transaction that did the work, for ten minutes. A request that failed has changed nothing and is tried anew. With the
answer goes what was asked for: another request under the same id is refused.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

import msgspec

from dfslib.errors import InvalidArgument
from dfslib.model import Attr
from dfslib.namenode.metadata.engine import ReadTxn, Txn, prefix_end
from dfslib.namenode.namespace import keys, records
from dfslib.namenode.operations.asked import Asked, Identity
from dfslib.namenode.operations.operation import Done

_ID_MAX: Final = 64
KEEP_S: Final = 600.0
"""Longer than any client goes on trying."""


class Remembered(NamedTuple):
    """The stored result of a request. `asked` is None if the request had no fingerprint."""

    attr: Attr | None
    created: bool = False
    asked: Asked | None = None

    @property
    def done(self) -> Done:
        return Done(self.attr, self.created)


_encode = msgspec.msgpack.encode
_decode = msgspec.msgpack.Decoder(Remembered).decode


def check_request_id(text: str | None) -> bytes | None:
    """The id in a request's header. Raises InvalidArgument."""
    if text is None:
        return None
    if not 0 < len(text) <= _ID_MAX or not text.isascii() or not text.isprintable():
        raise InvalidArgument(f"a request's id has 1 to {_ID_MAX} printable ASCII characters")
    return text.encode()


def find_remembered(txn: ReadTxn, request_id: bytes) -> Remembered | None:
    """What is known of the request that was done under this id."""
    data = txn.get(keys.request(request_id))
    return None if data is None else _decode(data)


def find_done(txn: ReadTxn, request_id: bytes) -> Done | None:
    """What this request came to when it was done before."""
    found = find_remembered(txn, request_id)
    return None if found is None else found.done


def once(txn: Txn, identity: Identity | None, fn: Callable[[], Done], stamp: Callable[[], int]) -> tuple[Done, bool]:
    """What `fn` comes to, or what it came to when this request was done before, and whether that was so. Without an
    identity it is done each time. `stamp` gives those of runtime.stamps.

    Raises RequestIdReused, with nothing done, where the id was another request's.
    """
    if identity is None:
        return fn(), False
    if (before := find_remembered(txn, identity.id)) is not None:
        identity.check(before.asked)
        return before.done, True
    earlier = _find_earlier(txn, identity)
    done = fn() if earlier is None else earlier
    _remember(txn, identity.id, _encode(Remembered(*done, identity.asked)), stamp())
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
    """Forget up to `limit` requests whose stamps are at most `horizon`; how many."""
    expired = 0
    for key, _ in txn.scan(keys.REQUEST_TIMES, keys.request_time(horizon + 1, b"")):
        if expired == limit:
            break
        txn.delete(key)
        txn.delete(keys.request(keys.request_of(key)))
        expired += 1
    return expired


def last_stamp(txn: ReadTxn, since: int) -> int:
    """The greatest stamp of a remembered request, or `since` where that is greater."""
    last = since
    for key, _ in txn.scan(keys.request_time(since, b""), prefix_end(keys.REQUEST_TIMES)):
        last = keys.request_stamp(key)
    return last
