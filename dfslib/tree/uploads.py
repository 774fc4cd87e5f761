"""Unfinished uploads: files without a name that collect parts until the client commits them.

An upload is an orphan that an `su` key keeps from the garbage collector. Its blocks are ordinary blocks, so it is
repaired, survives restarts and failovers, and is freed like any other orphan once the key is gone.

In a project, an upload records the path that it is for. So it can use the quota of the file that it will replace, and
give way to a later attempt at the same path.
"""

from __future__ import annotations

import hmac
from collections import Counter
from collections.abc import Iterator
from itertools import islice
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from dfslib.errors import Exported, LimitReached, NameTooLong, NotADirectory, NotFound, Stale, TooManySymlinks
from dfslib.model import Attr, FileType, InodeId, is_in_snapshot
from dfslib.tree import keys, records
from dfslib.tree.lookup import TreePath, resolve
from dfslib.tree.projects import NO_PROJECT
from dfslib.tree.transactions.engine import ReadTxn, Txn, prefix_end
from dfslib.tree.unlink import free_orphan

UPLOADS_MAX: Final = 10_000
"""Unfinished uploads in the cluster. The garbage collector passes over all of them every few seconds."""
_TARGETS_MAX: Final = 1000
"""The uploads of one project that a quota check considers: about 20 ms. Any others simply count."""


class Upload(NamedTuple):
    """Identifies an upload.

    `digest` proves that the caller began it: inode numbers can be guessed, and recur after a restore. An S3
    upload that `is_multipart` is also bound to its key.
    """

    ino: InodeId
    digest: bytes
    is_multipart: bool = False


class Target(msgspec.Struct, frozen=True, array_like=True):
    """The absolute path that an upload is for. It `replaces` the file there, unless it will be appended to it.

    One that `is_piece` may hold only a part of another upload to that path.
    """

    path: bytes
    replaces: bool = True
    is_piece: bool = False


_decode_target: Final = msgspec.msgpack.Decoder(Target).decode


def begin_upload(
    txn: Txn, digest: bytes, replication: int, now_ns: int, project: InodeId = NO_PROJECT, limit: int = UPLOADS_MAX
) -> Attr:
    """Create an empty upload, whose parts count against the quota of `project`. Raises LimitReached."""
    if next(islice(scan_uploads(txn), limit - 1, None), None) is not None:
        raise LimitReached(f"the cluster has {limit} unfinished uploads: wait until some finish or expire")
    attr = Attr(
        ino=records.next_inode(txn),
        type=FileType.FILE,
        mode=0o600,
        nlink=0,
        atime_ns=now_ns,
        mtime_ns=now_ns,
        ctime_ns=now_ns,
        version=now_ns // 1000,
        replication=replication,
        btime_ns=now_ns,
        project=project,
    )
    records.put_attr(txn, attr)
    records.add_totals(txn, files=1)
    records.put_state(txn, keys.orphan(attr.ino))
    txn.put(keys.upload(attr.ino), records.encode(digest))
    return attr


def get_upload(txn: ReadTxn, upload: Upload) -> Attr:
    """Return the file that holds the parts. Raises Stale if there is no such upload."""
    stored = txn.get(keys.upload(upload.ino))
    attr = records.find_attr(txn, upload.ino)
    if stored is None or attr is None or not hmac.compare_digest(stored, records.encode(upload.digest)):
        raise Stale("no such upload for this path: it has finished, expired or been aborted; start the upload again")
    return attr


def take_upload(txn: Txn, upload: Attr) -> None:
    """Delete an upload but not its extents. The caller must create a file with its number, which adopts them."""
    forget_target(txn, upload)
    txn.delete(keys.upload(upload.ino))
    txn.delete(keys.orphan(upload.ino))
    records.delete_attr(txn, upload.ino)
    records.add_totals(txn, files=-1)


def end_upload(txn: Txn, ino: InodeId) -> None:
    """Delete an unfinished upload. If it is too large to free in one transaction, the garbage collector finishes."""
    if (upload := records.find_attr(txn, ino)) is not None:
        forget_target(txn, upload)
    txn.delete(keys.upload(ino))
    if txn.get(keys.orphan(ino)) is not None and not free_orphan(txn, ino):  # the rest no longer counts
        records.put_attr(txn, replace(records.get_attr(txn, ino), project=NO_PROJECT))


def scan_uploads(txn: ReadTxn) -> Iterator[InodeId]:
    for key, _ in txn.scan(keys.UPLOADS, prefix_end(keys.UPLOADS)):
        yield InodeId(keys.state_id(key))


def set_target(txn: Txn, upload: Attr, target: Target) -> None:
    if upload.project:
        txn.put(keys.upload_target(upload.project, upload.ino), records.encode(target))


def forget_target(txn: Txn, upload: Attr) -> None:
    if upload.project and txn.get(key := keys.upload_target(upload.project, upload.ino)) is not None:
        txn.delete(key)


def by_path(txn: ReadTxn, project: InodeId) -> dict[bytes, list[tuple[Attr, Target]]]:
    """Return a project's uploads by the paths that they are for."""
    found: dict[bytes, list[tuple[Attr, Target]]] = {}
    prefix = keys.upload_targets(project)
    for key, data in islice(txn.scan(prefix, prefix_end(prefix)), _TARGETS_MAX):
        target, upload = _decode_target(data), records.named_attr(txn, InodeId(keys.last_number(key)))
        found.setdefault(target.path, []).append((upload, target))
    return found


def replaced_bytes(txn: ReadTxn, project: InodeId) -> int:
    """Return the bytes of a project's uploads that will take the place of files, and so need no quota of their own."""
    sizes = {
        path: sum(upload.allocated for upload, target in some if target.replaces)
        for path, some in by_path(txn, project).items()
    }
    staged: Counter[InodeId] = Counter()
    present: dict[InodeId, int] = {}
    for path, size in sizes.items():
        if size and (file := _replaced_file(txn, project, path)) is not None:
            staged[file.ino] += size  # symbolic links give a file several paths
            present[file.ino] = file.allocated
    return sum(min(size, present[ino]) for ino, size in staged.items())


def unused_allowance(txn: ReadTxn, upload: Attr) -> int:
    """Return the bytes by which an upload can grow before it is larger than the file that it replaces."""
    data = txn.get(keys.upload_target(upload.project, upload.ino)) if upload.project else None
    if data is None or not (target := _decode_target(data)).replaces:
        return 0
    file = _replaced_file(txn, upload.project, target.path)
    return 0 if file is None else max(0, file.allocated - upload.allocated)


def _replaced_file(txn: ReadTxn, project: InodeId, path: bytes) -> Attr | None:
    """Return the file at a path, if replacing it would free its bytes in the project."""
    try:
        file = resolve(txn, TreePath(path.split(b"/")[1:])).attr
    except (NotFound, NotADirectory, NameTooLong, TooManySymlinks, Exported):
        return None
    is_counted = file is not None and file.project == project and not is_in_snapshot(file.ino)
    return file if file is not None and is_counted and file.nlink == 1 else None


def superseded(txn: ReadTxn, project: InodeId) -> list[InodeId]:
    """Return the uploads of a project whose path another one has begun or continued to upload since."""
    found = []
    for some in by_path(txn, project).values():
        attempts = (upload for upload, target in some if not target.is_piece)
        if (last := max(attempts, key=lambda upload: (upload.mtime_ns, upload.ino), default=None)) is not None:
            found += [
                upload.ino
                for upload, target in some
                if upload.ino != last.ino and (not target.is_piece or upload.mtime_ns < last.btime_ns)
            ]
    return found
