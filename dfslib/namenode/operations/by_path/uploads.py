"""The operations of an upload in parts. A `Put` or an `Append` whose content is the upload finishes it.

Each names the path of the future file, so that each is checked against the token's scope.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from dfslib.errors import DfsError, InvalidArgument
from dfslib.namenode.operations.by_path import multipart
from dfslib.namenode.operations.by_path.changes import PathOperation, Put, Store, Writable
from dfslib.namenode.operations.by_path.contents import read_source
from dfslib.namenode.operations.by_path.literal import absolute, get_bucket
from dfslib.namenode.operations.by_path.multipart import find_upload
from dfslib.namenode.operations.by_path.object_access import acl_of_write
from dfslib.namenode.operations.by_path.versioned import require_lockable
from dfslib.tree import buckets, content, projects, records
from dfslib.tree.object_lock import require_future
from dfslib.tree.operations.operation import Done, unrestricted
from dfslib.tree.transactions.engine import ReadTxn, Txn
from dfslib.tree.uploads import UPLOADS_MAX, Target, Upload, begin_upload, end_upload, set_target, unused_allowance
from dfslib.wire.objects import PART_BYTES_MAX, Acl, Multipart, Part

_MULTIPART_MAX: Final = UPLOADS_MAX * 4 // 5
"""Abandoned multipart uploads stay for a week, and must not keep all other uploads from starting."""


class BeginUpload(PathOperation, frozen=True):
    """Start an upload, without changing the file at `place`. With `settings`, it is an S3 multipart upload.

    If `replication` is None, the upload inherits it from that file or its directory. One that `is_appended` will
    not replace that file.
    """

    digest: bytes
    replication: int | None = None
    parents: bool = False
    settings: Multipart | None = None
    is_appended: bool = False

    def run(self, txn: Txn, now_ns: int) -> Done:
        found = Put(self.place, parents=self.parents, replication=self.replication).check(txn)
        if self.settings is not None and self.settings.acl is Acl.PUBLIC_READ:
            buckets.get_settings(txn, get_bucket(txn, self.place.target.bucket).attr.ino).require_public_acls()
        if self.settings is not None and self.settings.lock is not None:
            require_lockable(txn, self.place.target)
            require_future(self.settings.lock.retention, now_ns)
        limit = UPLOADS_MAX if self.settings is None else _MULTIPART_MAX
        attr = begin_upload(txn, self.digest, found.replication, now_ns, found.project, limit)
        is_piece = self.settings is None and self.place.target.bucket is not None
        set_target(txn, attr, Target(found.path, not self.is_appended, is_piece))
        if self.settings is not None:
            multipart.put_multipart(txn, attr.ino, self.place, self.digest, self.settings)
        return Done(attr, created=True)


class WritePart(Store, frozen=True, kw_only=True):
    """Write content into an upload at `offset`. In an S3 multipart upload, it replaces the `part` with its number."""

    upload: Upload
    offset: int
    part: Part | None = None

    def check(self, txn: ReadTxn) -> Writable:
        file = find_upload(txn, self.place, self.upload)
        if self.part is None:
            replaced = max(0, min(file.allocated, file.size - self.offset))  # the part may be a retry
        else:
            replaced = multipart.size_of_part(txn, file.ino, self.part.number)
        replaced += unused_allowance(unrestricted(txn), file)
        first, _ = content.read_some(txn, file.ino, 0, file.size, 1)
        home = next(iter(records.used_block(txn, first[0].block).nodes), None) if first else None
        path = b"/" + b"/".join(absolute(txn, self.place.target))
        return Writable(file, file.replication, file.project, path, replaced, self.offset, home)

    def run(self, txn: Txn, now_ns: int) -> Done:
        file = find_upload(txn, self.place, self.upload)
        if not file.project and projects.count_projects(txn):  # its directory may have become a project since
            with suppress(DfsError):  # the commit reports that
                records.put_attr(txn, replace(file, project=Put(self.place, parents=True).check(txn).project))
        new = read_source(txn, self.content, self.place).as_extents(txn)
        if self.part is not None:
            if new.size != self.part.size or new.size > PART_BYTES_MAX:
                raise InvalidArgument("the part does not have the stated size, or is too large")
            if old_size := multipart.size_of_part(txn, file.ino, self.part.number):
                content.punch(txn, file.ino, self.offset, self.offset + old_size, now_ns)
            settings = multipart.get_settings(txn, file.ino)
            if (acl := acl_of_write(txn, settings.acl, self.content)) is not settings.acl:
                multipart.put_settings(txn, file.ino, replace(settings, acl=acl))
            multipart.put_part(txn, file.ino, replace(self.part, time_ns=now_ns))
        attr = content.write_content(txn, file.ino, self.offset, new.pieces, now_ns, new.add_blocks(txn))
        if new.deferred is not None:
            new.deferred.require(attr)
        if new.ends is not None:
            end_upload(txn, new.ends)
        return Done(attr)


class AbortUpload(PathOperation, frozen=True):
    """Drop an upload. Raises as `find_upload`."""

    upload: Upload

    def run(self, txn: Txn, now_ns: int) -> Done:
        end_upload(txn, find_upload(txn, self.place, self.upload).ino)
        return Done(None)
