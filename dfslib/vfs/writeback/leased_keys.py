"""The metadata of leased directories, exposed as keys so that the namenode's namespace rules can run on it."""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from dfslib.model import Attr, Entry, FileType, InodeId
from dfslib.tree import content, keys, records
from dfslib.tree.attrs import kill_privileges
from dfslib.tree.operations.mount_requests import operation_of
from dfslib.tree.transactions.engine import Writes
from dfslib.tree.transactions.write_buffer import WriteBuffer
from dfslib.wire import session as wire

_TOTALS: Final = records.encode(records.Totals())
_MISSING_MAX: Final = 4096
"""The limit of negative entries per directory."""
_LISTED_MAX: Final = 4096
"""Larger directories are not listed locally, because their names are sorted for each page."""
_LAST_INODE: Final = records.encode(1 << 62)


class NotLeased(Exception):
    """The operation cannot be decided locally and must go to the namenode."""


class LeasedKeys:
    """A ReadTxn over the leased directories. Raises NotLeased for anything that other clients may know or change.

    A private inode is one that this mount has created and no other client has seen.
    """

    number: Final = 0

    def __init__(self, unflushed_max: int) -> None:
        """`unflushed_max` is the largest possible number of unflushed operations."""
        self._names: dict[InodeId, dict[bytes, bytes]] = {}
        """The encoded dentries of each leased directory."""
        self._parents: dict[InodeId, InodeId] = {}
        """The parent of each leased directory."""
        self._below: dict[InodeId, set[InodeId]] = {}
        """The leased directories by parent."""
        self._missing: dict[InodeId, set[bytes]] = {}
        """Names known not to exist, for each directory whose listing is incomplete."""
        self._removed_lately: deque[tuple[InodeId, bytes]] = deque(maxlen=unflushed_max)
        """Negative entries that must be kept, because their removal may not be flushed yet."""
        self._attrs: dict[InodeId, bytes] = {}
        """The encoded attributes of the leased directories and their entries."""
        self._private: dict[InodeId, InodeId] = {}
        """The private inodes, each with its directory, or NOTHING if it may be in several."""
        self._exclusive: set[InodeId] = set()
        """The directories that may be changed here. The others are idle, and can only be read."""
        self._unused = range(0)
        """Inode numbers reserved for new files."""

    @property
    def directories(self) -> Sequence[InodeId]:
        return list(self._names)

    @property
    def exclusive(self) -> Collection[InodeId]:
        return self._exclusive

    @property
    def size(self) -> int:
        """The number of cached inodes."""
        return len(self._attrs)

    @property
    def numbers_left(self) -> int:
        return len(self._unused)

    def has_names(self, directory: InodeId) -> bool:
        return directory in self._names

    def is_idle(self, directory: InodeId) -> bool:
        return directory in self._names and directory not in self._exclusive

    def downgrade(self, directories: Iterable[InodeId]) -> None:
        self._exclusive.difference_update(directories)

    def upgrade(self, directory: InodeId) -> None:
        """Does nothing if the directory has been returned meanwhile."""
        if directory in self._names:
            self._exclusive.add(directory)

    def require_exclusive(self, directories: Iterable[InodeId]) -> None:
        """Raises NotLeased unless all of these may be changed here."""
        if not self._exclusive.issuperset(directories):
            raise NotLeased

    def require_changeable(self, ino: InodeId) -> None:
        """Raises NotLeased unless others can reach the inode only through an exclusive lease of this mount."""
        if (directory := self._private.get(ino)) is None:
            raise NotLeased
        if (ino if ino in self._names else directory) not in self._exclusive and self.attr(ino).nlink:
            raise NotLeased

    def knows(self, ino: InodeId) -> bool:
        return ino in self._attrs or ino in self._names

    def is_private(self, ino: InodeId) -> bool:
        return ino in self._private

    def directory_of(self, ino: InodeId) -> InodeId | None:
        """Return the directory of a private inode, NOTHING if it may be in several, or None if it is not private."""
        return self._private.get(ino)

    def disown(self, ino: InodeId) -> None:
        """Stop treating the inode as private: other clients are about to see it."""
        self._private.pop(ino, None)

    def attr(self, ino: InodeId) -> Attr:
        """Return the inode's attributes. Raises NotLeased if other clients may change them."""
        if ino not in self._private and ino not in self._names:
            raise NotLeased
        return records.decode_attr(self._inode(ino))

    def version(self, ino: InodeId) -> int:
        """Return the latest known version. Raises NotLeased."""
        return records.decode_attr(self._inode(ino)).version

    def require_movable(self, ino: InodeId) -> None:
        """Raises NotLeased for a directory that others may hold or enter: one flush must not wait for another."""
        if ino not in self._exclusive and records.decode_attr(self._inode(ino)).is_dir:
            raise NotLeased

    def is_unknown(self, directory: InodeId, name: bytes) -> bool:
        """Return whether the directory is leased but the name is not cached, as present or as missing."""
        missing = self._missing.get(directory)
        return missing is not None and name not in missing and name not in self._names[directory]

    def learn_name(self, directory: InodeId, name: bytes, attr: Attr | None) -> None:
        """Cache the namenode's result for an unknown name. `attr` is None if the name does not exist."""
        if attr is None:
            self._is_missing(directory, name)
            return
        self._names[directory][name] = records.encode(records.Dentry(attr.ino, attr.type))
        if attr.ino not in self._private and attr.ino not in self._names:
            self._attrs[attr.ino] = records.encode(attr)

    def _is_missing(self, directory: InodeId, name: bytes) -> None:
        if (missing := self._missing.get(directory)) is not None:
            if len(missing) >= _MISSING_MAX:
                missing.intersection_update(one for parent, one in self._removed_lately if parent == directory)
            missing.add(name)

    def give(self, directory: Attr, entries: Sequence[Entry], *, whole: bool) -> None:
        """Add a leased directory, with all of its entries (`whole`) or none."""
        if not whole:
            self._missing[directory.ino] = set()
        self._names[directory.ino] = {
            entry.name: records.encode(records.Dentry(entry.attr.ino, entry.attr.type)) for entry in entries
        }
        self._exclusive.add(directory.ino)
        self._place(directory)
        for attr in (directory, *(entry.attr for entry in entries)):
            if attr.ino not in self._private and (attr is directory or attr.ino not in self._names):
                self._attrs[attr.ino] = records.encode(attr)

    def remove_directories(self, directories: Iterable[InodeId]) -> set[InodeId]:
        """Remove exclusive leases, and return the inodes that are no longer cached. Subdirectories stay leased."""
        seen: set[InodeId] = set()
        for directory in directories:
            seen.add(directory)
            for value in self._names.pop(directory, {}).values():
                ino = records.decode_dentry(value).ino
                seen.add(ino)
                self._private.pop(ino, None)
                if ino not in self._names:
                    self._attrs.pop(ino, None)
            self._removed(directory)
        return {ino for ino in seen if not self.knows(ino)}

    def learn(self, attr: Attr) -> None:
        """Store attributes from the namenode. This mount must not have changed the inode since."""
        if attr.ino in self._private or attr.ino in self._names:
            self._attrs[attr.ino] = records.encode(attr)

    def learn_version(self, attr: Attr) -> None:
        """Raise the version of a file that is not private. Its other attributes are not kept up to date."""
        if attr.ino not in self._private and (value := self._attrs.get(attr.ino)) is not None:
            known = records.decode_attr(value)
            if known.version < attr.version:
                self._attrs[attr.ino] = records.encode(replace(known, version=attr.version))

    def clear(self) -> None:
        """Drop all exclusive leases, and the unused inode numbers: the namenode may have forgotten the reservation."""
        self._unused = range(0)
        self._names.clear()
        self._parents.clear()
        self._below.clear()
        self._missing.clear()
        self._attrs.clear()
        self._private.clear()
        self._exclusive.clear()

    def accessed(self, ino: InodeId, atime_ns: int) -> None:
        """Update an access time that the namenode has stored."""
        if (value := self._attrs.get(ino)) is not None:
            self._attrs[ino] = records.encode(replace(records.decode_attr(value), atime_ns=atime_ns))

    def below(self, parents: Collection[InodeId]) -> list[InodeId]:
        """Return the leased directories whose parent is one of these."""
        return [ino for parent in parents for ino in sorted(self._below.get(parent, ()))]

    def _place(self, directory: Attr) -> None:
        if self._parents.get(directory.ino) != directory.parent:
            self._displace(directory.ino)
            self._parents[directory.ino] = directory.parent
            self._below.setdefault(directory.parent, set()).add(directory.ino)

    def _displace(self, directory: InodeId) -> None:
        if (parent := self._parents.pop(directory, None)) is not None:
            self._below[parent].remove(directory)
            if not self._below[parent]:
                del self._below[parent]

    def is_gone(self, ino: InodeId) -> bool:
        """Return whether a private inode has lost its last name, and if so, drop it."""
        if ino not in self._private or (value := self._attrs.get(ino)) is None or records.decode_attr(value).nlink:
            return False
        self._removed(ino)
        return True

    def forget(self, ino: InodeId) -> None:
        """Drop the inode's attributes, so that they are requested again."""
        self._attrs.pop(ino, None)

    def reserve(self, first: InodeId, end: InodeId) -> None:
        self._unused = range(first, end)

    def next_number(self) -> InodeId:
        """Return the next reserved inode number. Raises NotLeased if none is left."""
        if not self._unused:
            raise NotLeased
        return InodeId(self._unused[0])

    def made(self, directory: InodeId, attr: Attr) -> None:
        """Record an inode that `run` has created with `next_number`."""
        self._unused = self._unused[1:]
        self._private[attr.ino] = directory
        if attr.is_dir:
            self._exclusive.add(attr.ino)
            self._names[attr.ino] = {}
            self._place(attr)

    def enter(self, directory: InodeId, name: bytes, attr: Attr) -> None:
        """Record a name that the namenode has created for this mount."""
        self._names[directory][name] = records.encode(records.Dentry(attr.ino, attr.type))
        self._attrs[attr.ino] = records.encode(attr)
        if not attr.is_dir:
            self._private[attr.ino] = directory

    def remove(self, directory: InodeId, name: bytes) -> bool:
        """Record that the namenode has removed a name for this mount. Return whether the name was cached."""
        self._is_missing(directory, name)
        if (value := self._names[directory].pop(name, None)) is None:
            return False
        self._removed(records.decode_dentry(value).ino)
        return True

    def _removed(self, ino: InodeId) -> None:
        self._private.pop(ino, None)
        self._attrs.pop(ino, None)
        self._names.pop(ino, None)
        self._missing.pop(ino, None)
        self._exclusive.discard(ino)
        self._displace(ino)

    def find(self, directory: InodeId, name: bytes) -> InodeId | None:
        """Return the name's inode, or None if it does not exist. Raises NotLeased."""
        value = self._dentry(directory, name)
        return None if value is None else records.decode_dentry(value).ino

    def lacks(self, directory: InodeId, name: bytes) -> bool:
        """Return whether the name is known not to exist."""
        names = self._names.get(directory)
        return names is not None and name not in names and not self.is_unknown(directory, name)

    def list(self, directory: InodeId, after: bytes, limit: int) -> tuple[list[Entry], bool]:
        """Return up to `limit` entries after a name, and whether more follow. Raises NotLeased."""
        names = self._entries(directory)
        if len(names) > _LISTED_MAX:
            raise NotLeased
        later = sorted(name for name in names if name > after)
        found = [Entry(name, self.attr(records.decode_dentry(names[name]).ino)) for name in later[:limit]]
        return found, len(later) > limit

    def run(self, request: wire.Operation, ino: InodeId, now_ns: int) -> Attr | None:
        """Apply an operation as the namenode would. `ino` is the inode that it creates or changes.

        Raises NotLeased or an error of the namespace rules, and then changes nothing.
        """
        txn = WriteBuffer(self)
        done = operation_of(request, ino).run(txn, now_ns)
        self._apply(txn.writes)
        if isinstance(request, wire.Rename):
            self._moved(ino, request.parent, request.new_parent)
            if request.exchange and (other := self.find(request.parent, request.name)) is not None:
                self._moved(other, request.new_parent, request.parent)
        elif isinstance(request, wire.Link) and self._private[ino] != request.parent:
            self._private[ino] = wire.NOTHING
        return done.attr

    def _moved(self, ino: InodeId, source: InodeId, target: InodeId) -> None:
        if ino in self._names:
            self._place(self.attr(ino))
        if ino in self._private and source != target:
            self._private[ino] = target if self.attr(ino).nlink == 1 else wire.NOTHING

    def lost_name(self, ino: InodeId) -> None:
        """Drop a file that lost a name in `run`, unless it is private: it was cached only for that name."""
        if ino not in self._private:
            self._attrs.pop(ino, None)

    def write(self, request: wire.Write, now_ns: int) -> Attr:
        """Apply a write as the namenode will. Raises NotLeased if only the namenode can compute the result."""
        txn = WriteBuffer(self)
        if request.kill_privileges:
            kill_privileges(txn, request.ino)
        attr = records.get_attr(txn, request.ino)
        base = attr.size if request.append else 0
        written = content.written(attr, [(base + piece.offset, len(piece.data)) for piece in request.pieces], now_ns)
        if written is None:
            raise NotLeased
        if request.mtime_ns is not None:
            written = replace(written, mtime_ns=request.mtime_ns, ctime_ns=request.mtime_ns)
        records.put_attr(txn, written)
        self._apply(txn.writes)
        return written

    def empty(self, request: wire.SetAttr, now_ns: int) -> Attr:
        """Apply a truncation to 0 bytes as the namenode will. Raises NotLeased for anything but a regular file."""
        if (attr := self.attr(request.ino)).type is not FileType.FILE:
            raise NotLeased
        txn = WriteBuffer(self)
        records.put_attr(txn, content.emptied(attr, now_ns))
        if request.kill_privileges:
            kill_privileges(txn, request.ino)
        self._apply(txn.writes)
        return self.attr(request.ino)

    def _apply(self, writes: Writes) -> None:
        """Store the keys that an operation has written."""
        for key, value in writes.items():
            if key[:1] == keys.INODES:
                ino = keys.inode_of(key)
                if value is not None:
                    self._attrs[ino] = value
                else:
                    self._removed(ino)
            elif key[:1] == keys.DENTRIES:
                directory, name = keys.parent_of(key), keys.name_of(key)
                if value is not None:
                    self._names[directory][name] = value
                else:
                    self._names[directory].pop(name, None)
                    self._removed_lately.append((directory, name))
                    self._is_missing(directory, name)

    def get(self, key: bytes) -> bytes | None:
        if key[:1] == keys.DENTRIES:
            return self._dentry(keys.parent_of(key), keys.name_of(key))
        if key[:1] == keys.INODES:
            return None if (ino := keys.inode_of(key)) in self._unused else self._inode(ino)
        if key == keys.TOTALS:
            return _TOTALS
        if key == keys.LAST_INODE:
            return _LAST_INODE
        if key[:1] == keys.EXPORTS:
            self._some_entries(keys.export_of(key))
            return None
        if key[:2] in (keys.CHANGING, keys.SHARED):
            return None  # a changing project is not leased, and the namenode updates shared files during the flush
        if key == keys.VERSIONED:
            return None  # a versioned bucket is not leased
        if key[:1] == keys.SHARED_NAMES:
            return None  # the namenode updates them during the flush
        if key[:2] in (keys.RECOPIED, keys.IMMUTABLES):
            return None  # they are only looked for to be removed with their inode
        raise NotLeased

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        if start[:1] == keys.XATTRS:
            return iter(())  # they are only looked for to be removed with their inode
        if start in (keys.DETACHED, keys.VOLUME_USES):
            return iter(())  # the namenode checks these during the flush
        if start[:1] != keys.DENTRIES:
            raise NotLeased
        directory = keys.parent_of(start)
        found = ((keys.dentry(directory, name), value) for name, value in sorted(self._entries(directory).items()))
        return iter([one for one in found if start <= one[0] < end])

    def _entries(self, directory: InodeId) -> dict[bytes, bytes]:
        """Return all entries of a directory. Raises NotLeased unless its listing is complete."""
        if directory in self._missing:
            raise NotLeased
        return self._some_entries(directory)

    def _some_entries(self, directory: InodeId) -> dict[bytes, bytes]:
        """Return the cached entries of a directory. Raises NotLeased unless it is leased."""
        if (names := self._names.get(directory)) is None:
            raise NotLeased
        return names

    def _dentry(self, directory: InodeId, name: bytes) -> bytes | None:
        """Raises NotLeased."""
        names = self._names.get(directory)
        if names is None or (directory in self._missing and self.is_unknown(directory, name)):
            raise NotLeased
        return names.get(name)

    def _inode(self, ino: InodeId) -> bytes:
        if (value := self._attrs.get(ino)) is None:
            raise NotLeased
        return value
