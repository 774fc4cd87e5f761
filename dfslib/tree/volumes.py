"""Volume records, and the uses that say which hosts have a volume mounted.

A volume names its directory by path. A use keeps the inode that the path led to, so it follows renames.

A use is *live* while its session exists, and *lapsed* after that. A lapsed use blocks nothing, and lets its mount
resume in a new session. Whatever would make that unsafe deletes it, which fences the mount. A live use is deleted only
together with its session. So the check of the session in each commit is also the check of the fence.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from dfslib.errors import InvalidArgument, VolumeInUse
from dfslib.model import ROOT, Attr, FileType, InodeId
from dfslib.tree import keys, records
from dfslib.tree.lookup import is_below, path_of
from dfslib.tree.transactions.engine import ReadTxn, Txn, prefix_end
from dfslib.wire.volumes import HOME, Access, VolumeId

_NAMED_MAX: Final = 5
"""The most hosts that an error names."""
_ORPHANS_MAX: Final = 1000
"""The most unlinked files that a lapsed use keeps, which bounds its record."""
MayName = Callable[[VolumeId], bool]
"""Returns whether an error may tell the client a volume's name and hosts."""


class Cloning(msgspec.Struct, frozen=True, array_like=True):
    """An unfinished clone: the directory and the snapshot that it is copied from, and the quota that it will get.

    If `is_temporary`, the snapshot was taken for the clone and is deleted at its end.
    """

    source: str
    snapshot: int
    is_temporary: bool
    max_bytes: int | None
    max_files: int | None


class Volume(msgspec.Struct, frozen=True, array_like=True):
    """A volume's definition. wire/volumes.py describes the options.

    - `is_prepared`: a token that covers the directory has checked or created it, and applied `size`.
    - `removed_ns`: when it was removed, or 0. The record stays, so that no host imports the volume again.
    - `rollbacks`: the directories in or above it whose rollback has begun and not finished.
    """

    id: VolumeId
    subdir: str
    access: Access
    created_ns: int
    create: bool
    size: int | None = None
    uid: int | None = None
    gid: int | None = None
    mode: int | None = None
    token_file: str | None = None
    timeout: float | None = None
    is_prepared: bool = False
    removed_ns: int = 0
    rollbacks: tuple[bytes, ...] = ()
    cloning: Cloning | None = None

    @property
    def has_default_directory(self) -> bool:
        return self.subdir == f"{HOME}/{self.id.name}"


class Site(NamedTuple):
    """Where a path leads: its last directory in the metadata, and the names that are missing or inside an export."""

    directory: InodeId
    rest: tuple[bytes, ...] = ()


class Use(msgspec.Struct, frozen=True, array_like=True):
    """One mount of a volume. It `claims` its directory if it `writes` and the volume is exclusive.

    `orphans` are the unlinked files that it had open when it lapsed. A claim keeps them until the mount has returned.
    """

    volume: VolumeId
    generation: int
    host: str
    session: str
    site: Site
    writes: bool
    claims: bool
    orphans: tuple[InodeId, ...] = ()


_decode_volume: Final = msgspec.msgpack.Decoder(Volume).decode
_decode_use: Final = msgspec.msgpack.Decoder(Use).decode


def find_volume(txn: ReadTxn, volume: VolumeId) -> Volume | None:
    """Return a volume's record, even if it was removed."""
    data = txn.get(keys.volume(*volume))
    return None if data is None else _decode_volume(data)


def put_volume(txn: Txn, volume: Volume) -> None:
    txn.put(keys.volume(*volume.id), records.encode(volume))


def scan_volumes(txn: ReadTxn, definitions: str | None = None, after: VolumeId | None = None) -> Iterator[Volume]:
    """Yield all records or those of one definitions directory, including removed volumes."""
    prefix = keys.VOLUMES if definitions is None else keys.volume(definitions, "")
    start = prefix if after is None else max(prefix, keys.volume(*after) + b"\0")
    return (_decode_volume(data) for _, data in txn.scan(start, prefix_end(prefix)))


def find_use(txn: ReadTxn, volume: VolumeId, generation: int) -> Use | None:
    data = txn.get(keys.volume_use(*volume, generation))
    return None if data is None else _decode_use(data)


def put_use(txn: Txn, use: Use) -> None:
    txn.put(keys.volume_use(*use.volume, use.generation), records.encode(use))


def delete_use(txn: Txn, use: Use) -> None:
    txn.delete(keys.volume_use(*use.volume, use.generation))


def scan_uses(txn: ReadTxn, volume: VolumeId | None = None) -> list[Use]:
    """Return all uses, or those of one volume, oldest first."""
    prefix = keys.VOLUME_USES if volume is None else keys.volume_uses(*volume)
    return [_decode_use(data) for _, data in txn.scan(prefix, prefix_end(prefix))]


def is_live(txn: ReadTxn, use: Use) -> bool:
    return txn.get(keys.session(use.session)) is not None


def orphans_to_keep(txn: ReadTxn, use: Use, opens: Iterable[InodeId] | None) -> tuple[InodeId, ...]:
    """Return the `orphans` of a use that lapses with these files open. If they are unknown, those of its project."""
    if opens is None:
        found = (records.named_attr(txn, InodeId(ino)) for ino, _ in records.scan_state(txn, keys.ORPHANS))
        is_project = txn.get(keys.project(use.site.directory)) is not None
        opens = (attr.ino for attr in found if attr.project == use.site.directory) if is_project else ()
    unlinked = (ino for ino in chain(use.orphans, opens) if txn.get(keys.orphan(ino)) is not None)
    return tuple(dict.fromkeys(islice(unlinked, _ORPHANS_MAX)))


def kept_orphans(txn: ReadTxn) -> set[InodeId]:
    """Return the unlinked files that must not be freed, because the holder of a volume may come back for them."""
    return {ino for use in scan_uses(txn) if use.claims for ino in use.orphans}


def names_in(path: str) -> tuple[bytes, ...]:
    """Return the components of a plain absolute path."""
    return tuple(name for name in path.encode().split(b"/") if name)


def walk(txn: ReadTxn, path: str) -> Iterator[InodeId]:
    """Yield the root and the directories along a path, up to the first name that is not a directory."""
    yield (directory := ROOT)
    for name in names_in(path):
        dentry = records.get_dentry(txn, directory, name)
        if dentry is None or dentry.type is not FileType.DIRECTORY:
            return
        yield (directory := dentry.ino)


def site_of(txn: ReadTxn, path: str) -> Site:
    """Return where a path leads without following symbolic links."""
    found = list(walk(txn, path))
    return Site(found[-1], names_in(path)[len(found) - 1 :])


def locate(txn: ReadTxn, path: str) -> Site:
    """Like `site_of`, but raise InvalidArgument if a file or a symbolic link is in the way."""
    site = site_of(txn, path)
    if site.rest and records.get_dentry(txn, site.directory, site.rest[0]) is not None:
        name = site.rest[0].decode()
        raise InvalidArgument(f"cannot use {path} for a volume: {name!r} is a file or a symbolic link, not a directory")
    return site


def contains(txn: ReadTxn, outer: Site, inner: Site) -> bool:
    """Return whether `inner` is `outer` or lies below it."""
    if outer.directory == inner.directory:
        return inner.rest[: len(outer.rest)] == outer.rest
    return not outer.rest and is_below(txn, inner.directory, {ROOT: False} | {outer.directory: True})


def overlaps(txn: ReadTxn, one: Site, other: Site) -> bool:
    return contains(txn, one, other) or contains(txn, other, one)


def apart_from(txn: ReadTxn, others: Iterable[Site]) -> Callable[[Site], bool]:
    """Return a test for sites that certainly overlap none of `others`. Its cost does not depend on their number."""
    tops = {site.directory for site in others}
    above = {one for top in tops for one in _ancestry(txn, top)}
    return lambda site: site.directory not in above and tops.isdisjoint(_ancestry(txn, site.directory))


def _ancestry(txn: ReadTxn, directory: InodeId) -> Iterator[InodeId]:
    """Yield a directory and its ancestors, as far as they exist."""
    yield directory
    while directory != ROOT and (attr := records.find_attr(txn, directory)) is not None:
        yield (directory := attr.parent)


def rivals(txn: ReadTxn, use: Use) -> list[Use]:
    """Return the other uses, live or lapsed, whose claims conflict with that of `use`."""
    if not use.claims:
        return []
    others = (one for one in scan_uses(txn) if one.claims and one.generation != use.generation)
    return [one for one in others if one.volume == use.volume or overlaps(txn, one.site, use.site)]


def after_move(txn: Txn, directory: InodeId, parent: InodeId) -> None:
    """Keep claims apart when a directory has moved to a new `parent`.

    Raises VolumeInUse if a live claim is now inside another. If only one of the two is live, the other is revoked.
    """
    claims = [use for use in scan_uses(txn) if use.claims]
    above = set(_ancestry(txn, parent)) if claims else set()
    for outer in (use for use in claims if use.site.directory in above and not use.site.rest):
        for inner in (use for use in claims if contains(txn, Site(directory), use.site)):
            revoked = inner if is_live(txn, outer) else outer
            revoke_unused(txn, [revoked], "cannot move an exclusive volume into another that is mounted")


def revoke_unused(txn: Txn, uses: Iterable[Use], refusal: str, may_name: MayName = lambda _: True) -> None:
    """Delete lapsed uses. Raises as `require_unused` if any is live."""
    uses = list(uses)
    require_unused(txn, uses, refusal, may_name)
    for use in uses:
        delete_use(txn, use)


def require_unused(txn: ReadTxn, uses: Iterable[Use], refusal: str, may_name: MayName = lambda _: True) -> None:
    """Raise VolumeInUse if any of the uses is live. The message begins with `refusal` and names the hosts."""
    if live := [use for use in uses if is_live(txn, use)]:
        volume = live[0].volume
        if not may_name(volume):
            raise VolumeInUse(f"{refusal}: another token's volume overlaps it and is in use. Ask an administrator")
        hosts = sorted({use.host for use in live if use.volume == volume})
        named = ", ".join(hosts[:_NAMED_MAX]) + (" and more hosts" if len(hosts) > _NAMED_MAX else "")
        raise VolumeInUse(
            f"{refusal}: the volume {volume.name} is in use on {named}. Stop its containers, or cut them off with "
            f"`{volume.command('takeover')}`"
        )


def has_volume_below(txn: ReadTxn, directory: Attr) -> bool:
    """Return whether the path of a volume leads through a subdirectory of this directory."""
    if directory.nlink <= 2 or (path := path_of(txn, directory.ino)) is None:
        return False
    return any(not one.removed_ns and one.subdir.encode().startswith(path + b"/") for one in scan_volumes(txn))


def uses_around(txn: ReadTxn, site: Site) -> list[Use]:
    """Return the uses of directories at, above or below a site."""
    return [use for use in scan_uses(txn) if overlaps(txn, use.site, site)]


def note_rollback(txn: Txn, path: bytes, *, is_finished: bool) -> None:
    """Record in the volumes at, above and below `path` whether its rollback has finished.

    A finished rollback also makes up for interrupted ones below it.
    """
    top = path.rstrip(b"/") + b"/"
    for volume in list(scan_volumes(txn)):
        own = volume.subdir.encode().rstrip(b"/") + b"/"
        if volume.removed_ns or not (own.startswith(top) or top.startswith(own)):
            continue
        rollbacks = tuple(one for one in volume.rollbacks if not one.startswith(top))
        if not is_finished:
            rollbacks += (max(top, own, key=len),)
        if rollbacks != volume.rollbacks:
            put_volume(txn, replace(volume, rollbacks=rollbacks))
