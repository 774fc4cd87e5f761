"""Decides which of the source's attributes a copied file gets."""

from __future__ import annotations

import os
import stat
from typing import Final

from msgspec.structs import replace

from dfslib.client.owners import Owner, own_umask, own_user
from dfslib.client.transfers import TransferOptions
from dfslib.client.trees.local_side import LocalSide
from dfslib.client.trees.sides import ListedInfo, Side, Status, Xattrs, is_directory
from dfslib.model import CAPABILITY_XATTR
from dfslib.security.acl import ACCESS_XATTR, ACL_XATTRS
from dfslib.wire.trees import Metadata

_WITHOUT_SET_ID: Final = 0o1777


class Keeping:
    """Decides which attributes (mode, owner, times, xattrs) a copy from `a` to `b` preserves."""

    def __init__(self, a: Side, b: Side, options: TransferOptions) -> None:
        self._a, self._b = a, b
        self._options = options
        self._user = own_user()
        self._is_upload = isinstance(a, LocalSide)
        self._is_download = isinstance(b, LocalSide)
        self._mask = 0o7777
        self._umask: int | None = None
        if self._is_download and not options.archive:
            self._mask = _WITHOUT_SET_ID  # the owner changes, so cp(1) clears these bits too
        elif self._is_upload and not (options.keep_modes or options.archive):
            self._umask = own_umask()
            self._mask = 0o777 & ~self._umask

    def of_copy(self, path: str, source: Status, present: Status | None) -> Metadata:
        """Return the attributes to set on a new copy. `present` is the DFS file that it overwrites, if any."""
        options, is_link = self._options, stat.S_ISLNK(source.st_mode)
        mode = None if is_link else source.st_mode & self._mask
        if options.archive:
            return self._archived(path, source, present, is_rewritten=True)
        if not options.keep_times and present is not None:
            return Metadata()
        uid, gid = self._owner(source, is_new=present is None)
        mtime_ns = source.st_mtime_ns if options.keep_times and not is_link else None
        xattrs = self._differences(self._a.xattrs(path, source), self._inherited(source)) if options.checked else None
        metadata = Metadata(mode, uid, gid, mtime_ns, xattrs)
        if self._umask is not None and stat.S_ISREG(source.st_mode):  # a default ACL overrides the umask
            return replace(metadata, mode=source.st_mode & 0o777, umask=self._umask)
        return self._without_foreign_set_id(metadata, source, present)

    def of_existing(self, path: str, source: Status, present: Status) -> Metadata:
        """Return the attributes to set on a destination entry whose content is already up to date."""
        if self._options.archive:
            return self._archived(path, source, present, is_rewritten=False)
        if not self._options.keep_times or stat.S_ISLNK(source.st_mode):
            return Metadata()
        metadata = Metadata(source.st_mode & self._mask, mtime_ns=source.st_mtime_ns)
        return self._without_foreign_set_id(metadata, source, present)

    def is_met(self, metadata: Metadata, present: Status) -> bool:
        """Whether the existing destination entry `present` already has all the attributes in `metadata`."""
        if isinstance(present, ListedInfo) and present.is_team:  # the team folder decides about others' permissions
            has_mode = metadata.mode is None or not (metadata.mode ^ present.mode) & stat.S_IRWXU
            xattrs = {name: value for name, value in (metadata.xattrs or {}).items() if value or name not in ACL_XATTRS}
            metadata = replace(metadata, mode=None if has_mode else metadata.mode, gid=None, xattrs=xattrs)
        return (
            not metadata.xattrs
            and metadata.mode in (None, stat.S_IMODE(present.st_mode))
            and metadata.uid in (None, present.st_uid)
            and metadata.gid in (None, present.st_gid)
            and (metadata.mtime_ns is None or self._b.same_time(metadata.mtime_ns, present))
        )

    def drops_owner(self, metadata: Metadata, source: Status, present: Status | None) -> bool:
        """Whether a copy with `metadata` gets another owner or group than its source has."""
        if metadata.uid is not None:
            owner = metadata.uid, metadata.gid
        elif present is not None:
            owner = present.st_uid, present.st_gid
        else:
            owner = (self._user.uid or 0, self._user.gid or 0) if self._is_download else (0, 0)
        return owner != (source.st_uid, source.st_gid)

    def _without_foreign_set_id(self, metadata: Metadata, source: Status, present: Status | None) -> Metadata:
        """Clear the set-id bits of a program whose copy would run as another user or group."""
        mode = metadata.mode or 0
        if mode <= _WITHOUT_SET_ID or is_directory(source) or not self.drops_owner(metadata, source, present):
            return metadata
        return replace(metadata, mode=mode & _WITHOUT_SET_ID)

    def _owner(self, source: Status, *, is_new: bool) -> Owner:
        if self._is_upload:
            is_kept = self._options.keep_owners and not self._user.is_given
            return Owner(source.st_uid, source.st_gid) if is_kept else self._user
        return Owner(source.st_uid, source.st_gid) if is_new and not self._is_download else Owner()

    def _archived(self, path: str, source: Status, present: Status | None, *, is_rewritten: bool) -> Metadata:
        """Return all attributes of the source, without the extended attributes that `present` already has."""
        wanted = self._a.xattrs(path, source)
        had = self._inherited(source) if present is None else self._b.xattrs(path, present)
        mode = None if stat.S_ISLNK(source.st_mode) else source.st_mode & self._mask
        metadata = Metadata(mode, source.st_uid, source.st_gid, source.st_mtime_ns, self._differences(wanted, had))
        if present is None or CAPABILITY_XATTR not in had:
            return metadata
        # A write drops capabilities, and so does the chown(2) that comes with any other change.
        if is_rewritten or (CAPABILITY_XATTR in wanted and not self.is_met(metadata, present)):
            had = {name: value for name, value in had.items() if name != CAPABILITY_XATTR}
        return replace(metadata, xattrs=self._differences(wanted, had))

    def _differences(self, wanted: Xattrs, had: Xattrs) -> dict[bytes, bytes | None] | None:
        names = (name for name in wanted.keys() | had.keys() if self._b.may_set_xattr(name))
        return {name: wanted.get(name) for name in names if wanted.get(name) != had.get(name)} or None

    def _inherited(self, source: Status) -> Xattrs:
        """Return placeholders for the ACLs that a new entry may inherit from its directory.

        Their values match no source, so the copy always overwrites or removes these ACLs.
        """
        if (self._is_download and not hasattr(os, "removexattr")) or stat.S_ISLNK(source.st_mode):
            return {}
        return dict.fromkeys(ACL_XATTRS if is_directory(source) else [ACCESS_XATTR], b"")
