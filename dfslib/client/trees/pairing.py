"""Walks two trees side by side, depth first. It holds the listings of one chain of directories, never a whole tree."""

from __future__ import annotations

import errno
import unicodedata
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Protocol

import msgspec

from dfslib.client.part_files import is_part_name, part_names
from dfslib.client.trees.local_side import LocalSide
from dfslib.client.trees.selection import Selection
from dfslib.client.trees.sides import Side, Status, is_directory
from dfslib.client.walking import OnError, depth_first


class Pair(msgspec.Struct, eq=False):
    """The attributes of one path in trees A and B; None if a tree lacks the path."""

    path: str
    a: Status | None
    b: Status | None
    is_selected: bool = True
    """False for a directory that is only entered because something in it may be selected."""
    other_spelling: str = ""
    """B's path, if B ignores case or Unicode normalisation and spells the name differently."""
    holds_unselected: bool = False
    """B has something here or below that is not selected. Final when the walk leaves the directory."""
    is_pruned: bool = False
    """Set by the caller to skip a directory's contents."""
    is_part_taken: bool = False
    """A has an entry with the name of a temporary file that a download of this one would use."""


class Leave(msgspec.Struct):
    """The end-of-directory marker that a tree walk yields after a directory's last entry."""

    pair: Pair


_Opened = tuple[Pair, Pair | None, tuple[dict[str, Status], dict[str, Status]] | None]
"""An entry, its directory and, if it is a directory in either tree, its listings in both."""


class Copy(Protocol):
    """A copy that writes tree B while it is being walked."""

    def settle(self) -> None:
        """Wait until all pairs so far have been copied."""

    def names_in(self, directory: str) -> Collection[str] | None:
        """Return the only names to visit in a directory that both trees have, or None for all."""


def folded(name: str) -> str:
    """Normalise a file name's case and Unicode form, to detect names that would collide on some file systems.

    Trailing dots and spaces are removed too, as FAT does.
    """
    return (name.lower() if name.isascii() else unicodedata.normalize("NFKD", name).upper().casefold()).rstrip(". ")


class Walk:
    """A depth-first walk over two trees at once, which pairs their entries by path.

    - `on_error`: called for a directory that cannot be listed, which is then skipped.
    - `copy`: pass it if B is being written. The walk then detects different names that B treats as one file.
    - `visits_extra`: also yield entries that exist only in B.
    """

    def __init__(
        self,
        a: Side,
        b: Side,
        selection: Selection | None,
        on_error: OnError,
        *,
        copy: Copy | None = None,
        visits_extra: bool = True,
    ) -> None:
        self._a, self._b = a, b
        self._selection = selection
        self._on_error = on_error
        self._copy = copy
        self._visits_extra = visits_extra

    def pairs(self, top: Pair) -> Iterator[Pair | Leave]:
        """Walk both trees from `top`, and yield a `Pair` of attributes for each path.

        If a path is a directory in either tree, its contents follow, and then a `Leave` marker.
        """
        for first in self._opened([top], None):
            for (pair, parent, listings), is_left in depth_first(first, self._below):
                if not is_left:
                    yield pair
                elif listings is not None:
                    if parent is not None and pair.holds_unselected:
                        parent.holds_unselected = True
                    yield Leave(pair)

    def _below(self, opened: _Opened) -> Iterable[_Opened]:
        pair, _, listings = opened
        return () if listings is None or pair.is_pruned else self._opened(self._children(pair.path, *listings), pair)

    def _opened(self, pairs: Iterable[Pair], parent: Pair | None) -> Iterator[_Opened]:
        """Yield those of a directory's entries that the walk visits, and list the directories among them."""
        for pair in pairs:
            has_directory = is_directory(pair.a) or is_directory(pair.b)
            if self._selection and parent and not self._selection.takes(pair.path, is_directory=has_directory):
                pair.is_selected = False
                if pair.b is not None:
                    pair.holds_unselected = parent.holds_unselected = True
                if not has_directory or not self._selection.enters(pair.path):
                    continue
            try:
                listings = self._listings(pair) if has_directory else None
            except OSError as error:  # an empty directory in its place would look like a complete copy
                if parent is not None:
                    parent.holds_unselected = True
                self._on_error(error)
                continue
            yield pair, parent, listings

    def _listings(self, pair: Pair) -> tuple[dict[str, Status], dict[str, Status]]:
        names = self._copy.names_in(pair.path) if self._copy and is_directory(pair.a) and is_directory(pair.b) else None
        if names is not None and isinstance(self._b, LocalSide):  # left by a killed download, or a user's
            parts = [part for name in names for part in part_names(name)]
            found = self._b.lookup(pair.path, parts)
            names = None if found is None else {*names, *found}
        if (
            names is not None
            and (in_b := self._b.lookup(pair.path, names)) is not None
            and (in_a := self._a.lookup(pair.path, names)) is not None
        ):
            return in_a, in_b
        return (
            self._a.entries(pair.path) if is_directory(pair.a) else {},
            self._b.entries(pair.path) if is_directory(pair.b) else {},
        )

    def _children(self, path: str, in_a: Mapping[str, Status], in_b: dict[str, Status]) -> Iterator[Pair]:
        prefix = f"{path}/" if path else ""
        spellings: dict[str, list[str]] = {}
        """The names that B has or has received so far, keyed by their case-normalised form."""
        if self._copy is not None and in_a.keys() - in_b.keys():
            for name in in_b:
                spellings.setdefault(folded(name), []).append(name)
        taken = set(filter(is_part_name, in_a))
        for name in sorted(in_a):
            pair = Pair(prefix + name, in_a[name], in_b.pop(name, None))
            pair.is_part_taken = bool(taken) and not taken.isdisjoint(part_names(name))
            if pair.b is None and self._copy is not None and self._takes(pair):
                similar = spellings.setdefault(folded(name), [])
                try:
                    if similar:
                        self._match(pair, prefix, similar, in_a, in_b)
                except OSError as error:
                    self._on_error(error)
                    continue
                similar.append(name)
            yield pair
        for name in sorted(in_b) if self._visits_extra else ():
            yield Pair(prefix + name, None, in_b[name])

    def _takes(self, pair: Pair) -> bool:
        if self._selection is None:
            return True
        if is_directory(pair.a):
            return self._selection.enters(pair.path)
        return self._selection.takes(pair.path, is_directory=False)

    def _match(
        self, pair: Pair, prefix: str, similar: list[str], in_a: Mapping[str, Status], in_b: dict[str, Status]
    ) -> None:
        """Pair a source entry with a destination entry whose name differs only in case or Unicode form.

        This applies only if the destination's file system treats the two names as one. Raises FileExistsError if the
        destination entry is the copy of another source file.
        """
        assert self._copy is not None
        self._copy.settle()
        try:
            found = self._b.status(pair.path)
        except NotADirectoryError:
            return
        if found is None:
            return
        extra = [name for name in similar if name not in in_a and name in in_b]
        if len(similar) > 1:  # only the inode number shows which one it is
            extra = [name for name in extra if in_b[name].st_ino == found.st_ino]
        if not extra:
            raise name_clash(self._a.place(pair.path), similar[0])
        pair.b, pair.other_spelling = in_b.pop(extra[0]), prefix + extra[0]
        similar.remove(extra[0])


def name_clash(place: str, other: str) -> OSError:
    text = f"not copied, the destination treats this name and {other!r} as one file; rename one of them"
    return FileExistsError(errno.EEXIST, text, place)
