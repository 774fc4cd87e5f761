"""What is known of the metadata in directories that the namenode has given to this mount alone: as keys, so that the
rules of the namespace run on it as they do there."""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from dfslib.model import Attr, Entry, InodeId
from dfslib.namenode.metadata.engine import Writes
from dfslib.namenode.namespace import content, keys, records
from dfslib.namenode.namespace.attrs import kill_privileges
from dfslib.namenode.operations.mount_requests import operation_of
from dfslib.namenode.store.write_buffer import WriteBuffer
from dfslib.wire import session as wire

_TOTALS: Final = records.encode(records.Totals())
_MISSING_MAX: Final = 4096
"""Names of a directory that are known not to be there."""
_LISTED_MAX: Final = 4096
"""Names of a directory are sorted for each page."""
_LAST_INODE: Final = records.encode(1 << 62)


class NotGiven(Exception):
    """It is for the namenode to say."""


class GivenKeys:
    """A ReadTxn. Raises NotGiven for whatever others may know or change."""

    number: Final = 0

    def __init__(self, untold_max: int) -> None:
        """`untold_max`: of so many steps the namenode may not know yet."""
        self._names: dict[InodeId, dict[bytes, bytes]] = {}
        """Of each directory that is given, with their values."""
        self._parents: dict[InodeId, InodeId] = {}
        """Of these directories."""
        self._below: dict[InodeId, set[InodeId]] = {}
        """The same, by their parents."""
        self._missing: dict[InodeId, set[bytes]] = {}
        """Of those directories of which not all names are known: some that are not there."""
        self._removed_lately: deque[tuple[InodeId, bytes]] = deque(maxlen=untold_max)
        """These are not forgotten: the namenode may take them to be there still."""
        self._attrs: dict[InodeId, bytes] = {}
        """Of these directories, and of what is in them."""
        self._own: dict[InodeId, InodeId] = {}
        """What this mount has made and nobody else has seen, with its directory; NOTHING if it may be in several."""
        self._exclusive: set[InodeId] = set()
        """The directories that may be changed here. The others are idle, and can only be read."""
        self._unused = range(0)
        """Numbers for what is going to be made."""

    @property
    def directories(self) -> Sequence[InodeId]:
        return list(self._names)

    @property
    def exclusive(self) -> Collection[InodeId]:
        return self._exclusive

    @property
    def size(self) -> int:
        """How many inodes are known."""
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
        """Raises NotGiven unless all of these may be changed here."""
        if not self._exclusive.issuperset(directories):
            raise NotGiven

    def require_changeable(self, ino: InodeId) -> None:
        """Raises NotGiven unless others can reach the inode only through an exclusive lease of this mount."""
        if (directory := self._own.get(ino)) is None:
            raise NotGiven
        if (ino if ino in self._names else directory) not in self._exclusive and self.attr(ino).nlink:
            raise NotGiven

    def knows(self, ino: InodeId) -> bool:
        return ino in self._attrs or ino in self._names

    def is_own(self, ino: InodeId) -> bool:
        return ino in self._own

    def disown(self, ino: InodeId) -> None:
        """Others are going to see it."""
        self._own.pop(ino, None)

    def attr(self, ino: InodeId) -> Attr:
        """Raises NotGiven where others may change it."""
        if ino not in self._own and ino not in self._names:
            raise NotGiven
        return records.decode_attr(self._inode(ino))

    def version(self, ino: InodeId) -> int:
        """The latest one that this mount knows of. Raises NotGiven."""
        return records.decode_attr(self._inode(ino)).version

    def require_movable(self, ino: InodeId) -> None:
        """Raises NotGiven for a directory that others may hold or enter: a flush must not wait for another flush."""
        if ino not in self._exclusive and records.decode_attr(self._inode(ino)).is_dir:
            raise NotGiven

    def is_unknown(self, directory: InodeId, name: bytes) -> bool:
        """Whether the directory is given, and only the namenode knows where the name leads."""
        missing = self._missing.get(directory)
        return missing is not None and name not in missing and name not in self._names[directory]

    def find_out(self, directory: InodeId, name: bytes, attr: Attr | None) -> None:
        """Where an unknown name leads; None: nowhere."""
        if attr is None:
            self._is_missing(directory, name)
            return
        self._names[directory][name] = records.encode(records.Dentry(attr.ino, attr.type))
        if attr.ino not in self._own and attr.ino not in self._names:
            self._attrs[attr.ino] = records.encode(attr)

    def _is_missing(self, directory: InodeId, name: bytes) -> None:
        if (missing := self._missing.get(directory)) is not None:
            if len(missing) >= _MISSING_MAX:
                missing.intersection_update(one for parent, one in self._removed_lately if parent == directory)
            missing.add(name)

    def give(self, directory: Attr, entries: Sequence[Entry], *, whole: bool) -> None:
        """A directory, with all that is in it, or with nothing."""
        if not whole:
            self._missing[directory.ino] = set()
        self._names[directory.ino] = {
            entry.name: records.encode(records.Dentry(entry.attr.ino, entry.attr.type)) for entry in entries
        }
        self._exclusive.add(directory.ino)
        self._place(directory)
        for attr in (directory, *(entry.attr for entry in entries)):
            if attr.ino not in self._own and (attr is directory or attr.ino not in self._names):
                self._attrs[attr.ino] = records.encode(attr)

    def take_back(self, directories: Iterable[InodeId]) -> set[InodeId]:
        """Others may see them, and what is in them: these. Directories there stay this mount's."""
        seen: set[InodeId] = set()
        for directory in directories:
            seen.add(directory)
            for value in self._names.pop(directory, {}).values():
                ino = records.decode_dentry(value).ino
                seen.add(ino)
                self._own.pop(ino, None)
                if ino not in self._names:
                    self._attrs.pop(ino, None)
            self._removed(directory)
        return {ino for ino in seen if not self.knows(ino)}

    def learn(self, attr: Attr) -> None:
        """The namenode has said so, and this mount has done nothing to it since."""
        if attr.ino in self._own or attr.ino in self._names:
            self._attrs[attr.ino] = records.encode(attr)

    def learn_version(self, attr: Attr) -> None:
        """The namenode has said so at some time. Of others' files nothing else is kept up to date."""
        if attr.ino not in self._own and (value := self._attrs.get(attr.ino)) is not None:
            known = records.decode_attr(value)
            if known.version < attr.version:
                self._attrs[attr.ino] = records.encode(replace(known, version=attr.version))

    def clear(self) -> None:
        """All may be others', and the namenode may have forgotten whose the unused numbers are."""
        self._unused = range(0)
        self._names.clear()
        self._parents.clear()
        self._below.clear()
        self._missing.clear()
        self._attrs.clear()
        self._own.clear()
        self._exclusive.clear()

    def accessed(self, ino: InodeId, atime_ns: int) -> None:
        """The namenode knows of that."""
        if (value := self._attrs.get(ino)) is not None:
            self._attrs[ino] = records.encode(replace(records.decode_attr(value), atime_ns=atime_ns))

    def below(self, parents: Collection[InodeId]) -> list[InodeId]:
        """Directories that are given, and lie in these."""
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
        """Whether it has no name any more; then it is forgotten."""
        if ino not in self._own or (value := self._attrs.get(ino)) is None or records.decode_attr(value).nlink:
            return False
        self._removed(ino)
        return True

    def forget(self, ino: InodeId) -> None:
        """Its attributes are to be asked for."""
        self._attrs.pop(ino, None)

    def reserve(self, first: InodeId, end: InodeId) -> None:
        self._unused = range(first, end)

    def next_number(self) -> InodeId:
        """Raises NotGiven when there are no more."""
        if not self._unused:
            raise NotGiven
        return InodeId(self._unused[0])

    def made(self, directory: InodeId, attr: Attr) -> None:
        """This mount has made it by `run`, with the next number."""
        self._unused = self._unused[1:]
        self._own[attr.ino] = directory
        if attr.is_dir:
            self._exclusive.add(attr.ino)
            self._names[attr.ino] = {}
            self._place(attr)

    def enter(self, directory: InodeId, name: bytes, attr: Attr) -> None:
        """The namenode has made it there, for this mount."""
        self._names[directory][name] = records.encode(records.Dentry(attr.ino, attr.type))
        self._attrs[attr.ino] = records.encode(attr)
        if not attr.is_dir:
            self._own[attr.ino] = directory

    def remove(self, directory: InodeId, name: bytes) -> bool:
        """The namenode has removed it, for this mount. Whether it was known."""
        self._is_missing(directory, name)
        if (value := self._names[directory].pop(name, None)) is None:
            return False
        self._removed(records.decode_dentry(value).ino)
        return True

    def _removed(self, ino: InodeId) -> None:
        self._own.pop(ino, None)
        self._attrs.pop(ino, None)
        self._names.pop(ino, None)
        self._missing.pop(ino, None)
        self._exclusive.discard(ino)
        self._displace(ino)

    def find(self, directory: InodeId, name: bytes) -> InodeId | None:
        """Where a name leads. Raises NotGiven."""
        value = self._dentry(directory, name)
        return None if value is None else records.decode_dentry(value).ino

    def lacks(self, directory: InodeId, name: bytes) -> bool:
        """Whether it is known that the name is not there."""
        names = self._names.get(directory)
        return names is not None and name not in names and not self.is_unknown(directory, name)

    def list(self, directory: InodeId, after: bytes, limit: int) -> tuple[list[Entry], bool]:
        """Up to `limit` entries behind a name, and whether there are more. Raises NotGiven."""
        names = self._entries(directory)
        if len(names) > _LISTED_MAX:
            raise NotGiven
        behind = sorted(name for name in names if name > after)
        found = [Entry(name, self.attr(records.decode_dentry(names[name]).ino)) for name in behind[:limit]]
        return found, len(behind) > limit

    def run(self, request: wire.Operation, ino: InodeId, now_ns: int) -> Attr | None:
        """Do what the namenode would do; `ino`: the number of what is made. Raises NotGiven, and what the namespace
        does: then nothing is done."""
        txn = WriteBuffer(self)
        done = operation_of(request, ino).run(txn, now_ns)
        self._apply(txn.writes)
        if isinstance(request, wire.Rename):
            for moved in (ino, self.find(request.parent, request.name)):  # two of them, where they are exchanged
                if moved is not None and moved in self._names:
                    self._place(self.attr(moved))
            if request.parent != request.new_parent:
                self._moved(ino, request.new_parent)
                if (other := self.find(request.parent, request.name)) is not None:
                    self._moved(other, request.parent)
        elif isinstance(request, wire.Link) and self._own[ino] != request.parent:
            self._own[ino] = wire.NOTHING
        return done.attr

    def _moved(self, ino: InodeId, directory: InodeId) -> None:
        if ino in self._own:
            self._own[ino] = directory if self.attr(ino).nlink == 1 else wire.NOTHING

    def lost_name(self, ino: InodeId) -> None:
        """`run` has taken a name from it. Others' files are known for their names alone: nothing else drops them."""
        if ino not in self._own:
            self._attrs.pop(ino, None)

    def write(self, request: wire.Write, now_ns: int) -> Attr:
        """As the namenode is going to. Raises NotGiven where only it knows what comes of that."""
        txn = WriteBuffer(self)
        if request.kill_privileges:
            kill_privileges(txn, request.ino)
        attr = records.get_attr(txn, request.ino)
        base = attr.size if request.append else 0
        written = content.written(attr, [(base + piece.offset, len(piece.data)) for piece in request.pieces], now_ns)
        if written is None:
            raise NotGiven
        if request.mtime_ns is not None:
            written = replace(written, mtime_ns=request.mtime_ns, ctime_ns=request.mtime_ns)
        records.put_attr(txn, written)
        self._apply(txn.writes)
        return written

    def _apply(self, writes: Writes) -> None:
        """What an operation has written that ran on this."""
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
        if key[:2] in (keys.RECOPIED, keys.IMMUTABLES):
            return None  # they are only looked for to be removed with their inode
        raise NotGiven

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        if start[:1] == keys.XATTRS:
            return iter(())  # they are only looked for to be removed with their inode
        if start == keys.DETACHED:
            return iter(())  # the namenode looks when it is told
        if start[:1] != keys.DENTRIES:
            raise NotGiven
        directory = keys.parent_of(start)
        found = ((keys.dentry(directory, name), value) for name, value in sorted(self._entries(directory).items()))
        return iter([one for one in found if start <= one[0] < end])

    def _entries(self, directory: InodeId) -> dict[bytes, bytes]:
        """All of them. Raises NotGiven."""
        if directory in self._missing:
            raise NotGiven
        return self._some_entries(directory)

    def _some_entries(self, directory: InodeId) -> dict[bytes, bytes]:
        """Raises NotGiven."""
        if (names := self._names.get(directory)) is None:
            raise NotGiven
        return names

    def _dentry(self, directory: InodeId, name: bytes) -> bytes | None:
        """Raises NotGiven."""
        names = self._names.get(directory)
        if names is None or (directory in self._missing and self.is_unknown(directory, name)):
            raise NotGiven
        return names.get(name)

    def _inode(self, ino: InodeId) -> bytes:
        if (value := self._attrs.get(ino)) is None:
            raise NotGiven
        return value
