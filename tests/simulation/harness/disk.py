"""Disks whose power may go: what was not synced is there then, or absent, or torn, or zeros.

The files are real ones, in memory. Each sync notes what is durable from then on; what a host finds after its power was
lost is made of that, and of chance. LMDB's store is taken for durable as it is: it is written and synced within one
step of a commit, in which no process ends here.
"""

from __future__ import annotations

import errno
import os
import random
import shutil
import stat
from itertools import count
from pathlib import Path
from typing import Final, NamedTuple

from dfslib.namenode.store.environment import DATA

_PAGE: Final = 4096
_BLOCKS: Final = "blocks/*/*"
_ROTS: Final = 0.3
"""Of the blocks, where one does: most are replaced before anybody reads them again."""
_LOCKS: Final = ("lock", "owner.lock")
"""Whoever held them has ended, and does so here in name only."""
_OF_PROCESSES: Final = "lock.mdb"
"""LMDB's, of those that have the store open."""
Names = dict[str, int]
"""What a directory has: inodes by name."""
Mark = tuple[int, int]
"""A file's size, and the time of its last change."""
Piece = tuple[int, bytes] | tuple[str, int]
"""Written or lost as a whole: a page of a file with its offset, or a name in a directory with its inode."""


class Seen(NamedTuple):
    """A file or directory when a sync of it begins."""

    inode: int
    content: bytes | Names
    number: int
    """Of the sync, in the order in which they begin. They end in any order."""
    mark: Mark | None = None


class Disk:
    """The one of a host. `folder` is where its present process has it."""

    def __init__(self, folder: Path, chance: random.Random) -> None:
        self.folder = folder
        self.is_failing = False
        """Syncs fail, and what they were to write is taken for written from then on."""
        self.is_full = False
        self.free_bytes: int | None = None
        """What it tells to have left, whatever is written; None: plenty."""
        self.size_bytes: int | None = None
        """If set, blocks and `foreign_bytes` use up the free space."""
        self.foreign_bytes = 0
        self.may_end_readers = False
        """The namenode's store is damaged: whoever reads it may be ended by that."""
        self.slowness = 1.0
        """A sync takes so many times as long."""
        self.boots = 0
        """How often its host has started again."""
        self._chance = chance
        self._contents: dict[int, bytes] = {}
        self._names: dict[int, Names] = {}
        """What is durable: of files and of directories, by their inodes."""
        self._given_up: dict[int, set[Piece]] = {}
        """What syncs that failed were to write."""
        self._marks: dict[int, Mark] = {}
        """Of files that a sync has ended with, so that they are not read again and again."""
        self._numbers = count(1)
        self._synced_by: dict[int, int] = {}
        """The number of the sync that has made an inode durable."""
        self._failed_at: dict[int, int] = {}
        """Syncs with lower numbers had begun when something of an inode was given up."""
        self._wrong_bits: dict[tuple[str, bytes], set[tuple[int, int]]] = {}
        """Of blocks, by name and content: which byte, and which bit. One that changes twice is right again."""

    # What processes do.

    def look(self, fd: int) -> list[Seen]:
        """What fsync(2) is to make durable."""
        path, status = f"/proc/self/fd/{fd}", os.fstat(fd)
        if not stat.S_ISDIR(status.st_mode):
            return [Seen(status.st_ino, _read(path), next(self._numbers))]
        with os.scandir(path) as entries:
            for entry in entries:
                if entry.is_dir():  # it stays one where it is removed, and comes back without power
                    self._names.setdefault(entry.inode(), {})
        return [Seen(status.st_ino, _names_in(path), next(self._numbers))]

    def look_at_all(self) -> list[Seen]:
        """What syncfs(2) is to make durable."""
        seen: list[Seen] = []
        self._look_below(str(self.folder), self.folder.stat().st_ino, next(self._numbers), seen)
        return seen

    def _look_below(self, top: str, inode: int, number: int, seen: list[Seen]) -> None:
        names: Names = {}
        with os.scandir(top) as entries:
            for entry in entries:
                names[entry.name] = found = entry.inode()
                if entry.is_dir():
                    self._look_below(entry.path, found, number, seen)
                elif entry.name != DATA:
                    status = entry.stat()
                    mark = status.st_size, status.st_mtime_ns
                    if self._marks.get(found) != mark:
                        seen.append(Seen(found, _read(entry.path), number, mark))
        seen.append(Seen(inode, names, number))

    def synced(self, seen: list[Seen]) -> None:
        """They are durable as they were seen, or as a later sync saw them. Raises OSError where the disk fails, or has
        failed for one of them since this sync began."""
        seen = [one for one in seen if one.number > self._synced_by.get(one.inode, 0)]
        if not self.is_failing and any(one.number < self._failed_at.get(one.inode, 0) for one in seen):
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        self._marks.update((one.inode, one.mark) for one in seen if one.mark is not None)
        for one in seen:
            (self._give_up if self.is_failing else self._write)(one)
        if self.is_failing:
            raise OSError(errno.EIO, os.strerror(errno.EIO))

    def _give_up(self, seen: Seen) -> None:
        inode, content = seen.inode, seen.content
        durable = self._contents.get(inode, b"") if isinstance(content, bytes) else self._names.get(inode, {})
        if lost := _pieces(content) - _pieces(durable):
            self._given_up.setdefault(inode, set()).update(lost)
            self._failed_at[inode] = next(self._numbers)

    def _write(self, seen: Seen) -> None:
        inode, content = seen.inode, seen.content
        self._synced_by[inode] = seen.number
        if lost := self._given_up.get(inode, set()):
            lost &= _pieces(content)  # the others have changed since, and are written with that
        if not isinstance(content, bytes):
            self._names[inode] = {name: one for name, one in content.items() if (name, one) not in lost}
        elif lost:
            self._contents[inode] = _written(self._contents.get(inode, b""), content, lost)
        else:
            self._contents[inode] = content

    def dirtied(self, fd: int, offset: int, size: int) -> None:
        """These bytes were written: the next sync writes their pages, also those that were given up as they are."""
        pages = range(offset - offset % _PAGE, offset + size, _PAGE)
        lost = self._given_up.get(os.fstat(fd).st_ino, set())
        lost -= {piece for piece in lost if piece[0] in pages}

    def durable(self, file: Path) -> bytes:
        """What the disk surely has of it."""
        return self._contents.get(file.stat().st_ino, b"")

    # What nobody does.

    def rot(self) -> int:
        """Change a bit of each of some blocks; of how many."""
        chosen = [path for path in sorted(self.folder.glob(_BLOCKS)) if self._chance.random() < _ROTS]
        for path in chosen:
            content = bytearray(path.read_bytes() or b"\0")  # without power, it may have lost all
            wrong = self._wrong_bits.get((path.name, bytes(content)), set())
            byte, bit = self._chance.randrange(len(content)), self._chance.randrange(8)
            content[byte] ^= 1 << bit
            with path.open("r+b") as file:
                file.write(content)
            self._wrong_bits[path.name, bytes(content)] = wrong ^ {(byte, bit)}
        return len(chosen)

    def block_bytes(self) -> int:
        return sum(path.stat().st_size for path in self.folder.glob("blocks/*/*"))

    def rotten(self) -> list[str]:
        """Those blocks that nobody has found yet."""
        return [path.name for path in self.folder.glob(_BLOCKS) if self._wrong_bits.get((path.name, path.read_bytes()))]

    # What the next process finds.

    def go_on(self, folder: Path) -> None:
        """What the kernel has. The folder is another one for each process, since LMDB opens a store once in one."""
        if self.folder.exists():
            self.folder.rename(folder)
            for top, _, files in os.walk(folder):
                for name in files:
                    if name in (DATA, *_LOCKS):
                        self._renew(Path(top, name))
                    elif name == _OF_PROCESSES:
                        Path(top, name).unlink()
        self.folder = folder

    def _renew(self, path: Path) -> None:
        """Make it another file with the same content."""
        old, copy = path.stat().st_ino, path.with_name(f"{path.name}.copy")
        shutil.copy2(path, copy)
        copy.replace(path)
        names = self._names.get(path.parent.stat().st_ino, {})
        if names.get(path.name) == old:
            names[path.name] = path.stat().st_ino

    def lose_power(self, folder: Path) -> None:
        """What the disk has, in another folder. All of that is durable."""
        if self.folder.exists():
            _Ruins(self.folder, self._contents, self._names, self._chance).build(folder)
        self.folder = folder
        self.boots += 1
        self._all_is_durable()

    def replace(self, copy: Path) -> None:
        """Put a copy in the place of what is there."""
        shutil.rmtree(self.folder)
        shutil.copytree(copy, self.folder)
        self._all_is_durable()

    def _all_is_durable(self) -> None:
        self.is_failing = False
        for known in (self._contents, self._names, self._given_up, self._marks):
            known.clear()
        self._synced_by.clear()
        self._failed_at.clear()
        if self.folder.exists():
            self.synced(self.look_at_all())


class _Ruins:
    """What is left of a folder without power."""

    def __init__(
        self,
        folder: Path,
        contents: dict[int, bytes],
        names: dict[int, Names],
        chance: random.Random,
    ) -> None:
        self._top = folder.stat().st_ino
        self._contents = contents
        self._durable = names
        self._chance = chance
        self._files: dict[int, Path] = {}
        self._names: dict[int, Names] = {}
        for top, _, files in os.walk(folder):
            names_here = self._names[os.stat(top).st_ino] = _names_in(top)  # noqa: PTH116
            self._files.update((names_here[name], Path(top, name)) for name in files)
        self._moved: dict[int, bool] = {}

    def build(self, target: Path) -> None:
        self._directory(self._top, target)

    def _directory(self, inode: int, target: Path) -> None:
        target.mkdir()
        old, new = self._durable.get(inode, {}), self._names.get(inode, {})
        for name in sorted({*old, *new}):
            found = self._chosen(old.get(name), new.get(name))
            if found is None or name == _OF_PROCESSES:
                continue
            if found in self._names or found in self._durable:
                self._directory(found, target / name)
            elif name == DATA and found in self._files:
                shutil.copy2(self._files[found], target / name)
            else:
                (target / name).write_bytes(self._content(found))

    def _chosen(self, old: int | None, new: int | None) -> int | None:
        """What a name leads to. Whatever was renamed has one name or the other."""
        if old == new:
            return new
        changed = new if new is not None else old
        assert changed is not None
        if changed not in self._moved:
            self._moved[changed] = self._chance.random() < 0.5
        return new if self._moved[changed] else old

    def _content(self, inode: int) -> bytes:
        durable = self._contents.get(inode, b"")
        now = self._files[inode].read_bytes() if inode in self._files else durable
        if now == durable:
            return now
        page = self._chance.randrange(len(now) // _PAGE + 1) * _PAGE
        return self._chance.choice((now, durable, now[:page] + durable[page:], durable.ljust(len(now), b"\0")))


def _pieces(content: bytes | Names) -> set[Piece]:
    if isinstance(content, bytes):
        return {(at, content[at : at + _PAGE]) for at in range(0, len(content), _PAGE)}
    return set(content.items())


def _written(durable: bytes, content: bytes, lost: set[Piece]) -> bytes:
    """What is durable once the pages of `content` are written that are not `lost`."""
    result = bytearray(durable[: len(content)])
    for at in range(0, len(content), _PAGE):
        if (at, page := content[at : at + _PAGE]) not in lost:
            result += bytes(max(at - len(result), 0))
            result[at : at + _PAGE] = page
    return bytes(result)


def _names_in(directory: str) -> Names:
    with os.scandir(directory) as entries:
        return {entry.name: entry.inode() for entry in entries}


def _read(path: str) -> bytes:
    with open(path, "rb", buffering=0) as file:  # noqa: PTH123 - a Path costs more than the file
        return file.read()
