"""Follows a shared file through saves that replace its inode, but not through a deletion.

Programs save in two ways besides writing in place: they rename a new file over the old one, or they rename the old one
to a backup and then create the new one. So a name with share links records which file they give, and a new file takes
over if it gets the name in the operation that removes the old one, or soon after the old one was renamed. Any other
file at that name is unrelated, and the links never give it.
"""

from __future__ import annotations

from typing import Final

import msgspec
from msgspec.structs import replace

from dfslib.model import Attr, FileType, InodeId
from dfslib.tree import keys
from dfslib.tree.transactions.engine import ReadTxn, Txn

SAVE_NS: Final = 60 * 10**9
"""How long after the rename to a backup the new file may appear. Some programs write it in between.

One of the two may have a mount's time and the other the namenode's, so the new file may also seem that much earlier.
"""


class SharedName(msgspec.Struct, frozen=True, array_like=True):
    """A shared name and its number of `links`. `series` distinguishes them from links to an earlier file.

    `ino` is their file, or 0 once it is deleted. While that file lacks the name, `vacancy_ns` holds the first and the
    last time at which another may take over.
    """

    series: str
    links: int
    ino: InodeId
    vacancy_ns: tuple[int, int] | None = None


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(SharedName).decode


def find(txn: ReadTxn, parent: InodeId, name: bytes) -> SharedName | None:
    data = txn.get(keys.shared_name(parent, name))
    return None if data is None else _decode(data)


def add_link(txn: Txn, parent: InodeId, name: bytes, ino: InodeId, share_id: str) -> str:
    """Count a new link to the file `ino`, which has this name, and return the link's series."""
    shared = find(txn, parent, name)
    if shared is None or shared.ino != ino:
        shared = SharedName(share_id, 0, ino)
    _put(txn, parent, name, replace(shared, links=shared.links + 1))
    return shared.series


def remove_link(txn: Txn, parent: InodeId, name: bytes, series: str) -> None:
    shared = find(txn, parent, name)
    if shared is None or shared.series != series:
        return
    if shared.links > 1:
        _put(txn, parent, name, replace(shared, links=shared.links - 1))
    else:
        txn.delete(keys.shared_name(parent, name))


def after_unlink(txn: Txn, parent: InodeId, name: bytes, ino: InodeId, now_ns: int) -> None:
    """Record that the name of `ino` was removed. Only the same operation, which has the same time, may replace it."""
    if (shared := find(txn, parent, name)) is not None and shared.ino == ino:
        _put(txn, parent, name, replace(shared, ino=InodeId(0), vacancy_ns=(now_ns, now_ns)))


def after_move_away(txn: Txn, parent: InodeId, name: bytes, ino: InodeId, now_ns: int) -> None:
    if (shared := find(txn, parent, name)) is not None and shared.ino == ino:
        _put(txn, parent, name, replace(shared, vacancy_ns=(now_ns - SAVE_NS, now_ns + SAVE_NS)))


def after_naming(txn: Txn, parent: InodeId, name: bytes, attr: Attr, now_ns: int) -> None:
    """Record that `attr` has got this name."""
    if attr.type is not FileType.FILE or (shared := find(txn, parent, name)) is None:
        return
    first_ns, last_ns = shared.vacancy_ns or (now_ns, now_ns)  # RENAME_EXCHANGE leaves no vacancy
    if attr.ino == shared.ino or first_ns <= now_ns <= last_ns:
        _put(txn, parent, name, replace(shared, ino=attr.ino, vacancy_ns=None))


def _put(txn: Txn, parent: InodeId, name: bytes, shared: SharedName) -> None:
    txn.put(keys.shared_name(parent, name), _encode(shared))
