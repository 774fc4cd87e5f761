"""Stored share links. A link's secret has the format of a token, and the store holds only its digest."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import msgspec

from dfslib.model import ROOT, InodeId
from dfslib.tree import keys, records, shared_names
from dfslib.tree.transactions.engine import ReadTxn, Txn, prefix_end
from dfslib.wire.shares import ShareKind


class ShareRecord(msgspec.Struct, frozen=True, array_like=True):
    """A share link. It works only while `path`, which has no symbolic links, leads to the directory `ino`.

    For a file, `ino` is its directory, and `series` identifies the file across saves (shared_names.py).

    `token` is the id of the token that created it, or empty for a user's login and on an open cluster. `token_digest`
    distinguishes it from a later one with the same id. `account` is the id of the user that it belongs to, or 0.
    `max_bytes` is a drop box's limit, and `received_*` all that it has ever received.
    """

    id: str
    digest: bytes
    kind: ShareKind
    path: tuple[bytes, ...]
    ino: InodeId
    token: str
    token_digest: bytes
    created_s: int
    expires_s: int
    max_bytes: int = 0
    received_bytes: int = 0
    received_files: int = 0
    series: str = ""
    account: int = 0


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(ShareRecord).decode


def find_share(txn: ReadTxn, share_id: str) -> ShareRecord | None:
    data = txn.get(keys.share(share_id))
    return None if data is None else _decode(data)


def scan_shares(txn: ReadTxn) -> Iterator[ShareRecord]:
    return (_decode(data) for _, data in txn.scan(keys.SHARES, prefix_end(keys.SHARES)))


def put_share(txn: Txn, share: ShareRecord) -> None:
    txn.put(keys.share(share.id), _encode(share))


def delete_share(txn: Txn, share_id: str) -> None:
    if (share := find_share(txn, share_id)) is not None and share.kind is ShareKind.FILE:
        shared_names.remove_link(txn, share.ino, share.path[-1], share.series)
    txn.delete(keys.share(share_id))


def is_in_place(txn: ReadTxn, share: ShareRecord) -> bool:
    """Return whether the link's path still names the file or directory that was shared."""
    here = parent = ROOT
    for name in share.path:
        if (dentry := records.get_dentry(txn, here, name)) is None:
            return False
        parent, here = here, dentry.ino
    if share.kind is not ShareKind.FILE:
        return here == share.ino
    shared = shared_names.find(txn, parent, share.path[-1])
    return parent == share.ino and shared is not None and (shared.series, shared.ino) == (share.series, here)
