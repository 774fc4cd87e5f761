"""Walks two trees side by side, depth first. It holds the listings of one chain of directories, never a whole tree."""

from __future__ import annotations

import errno
import unicodedata
from collections.abc import Callable, Collection, Iterator, Mapping

import msgspec

from dfslib.client.part_files import is_part_name, part_names
from dfslib.client.trees.local_side import LocalSide
from dfslib.client.trees.selection import Selection
from dfslib.client.trees.sides import Side, Status, is_directory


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


def folded(name: str) -> str:
    """Normalise a file name's case and Unicode form, to detect names that would collide on some file systems.

    Trailing dots and spaces are removed too, as FAT does.
    """
    return (name.lower() if name.isascii() else unicodedata.normalize("NFKD", name).upper().casefold()).rstrip(". ")


class Walk:
    """A depth-first walk over two trees at once, which pairs their entries by path.

    - `on_error`: called for a directory that cannot be listed, which is then skipped.
    - `settle`: waits until all pairs so far have been copied. Pass it if B is being written; the walk then detects
      different names that B treats as one file.
    - `visits_extra`: also yield entries that exist only in B.
    - `names_in`: for a directory that both trees have, the only names to visit, or None for all.
    """

    def __init__(
        self,
        a: Side,
        b: Side,
        selection: Selection | None,
        on_error: Callable[[OSError], None],
        *,
        settle: Callable[[], None] | None = None,
        visits_extra: bool = True,
        names_in: Callable[[str], Collection[str] | None] | None = None,
    ) -> None:
        self._a, self._b = a, b
        self._selection = selection
        self._on_error = on_error
        self._settle = settle
        self._visits_extra = visits_extra
        self._names_in = names_in

    def pairs(self, top: Pair) -> Iterator[Pair | Leave]:
        """Walk both trees from `top`, and yield a `Pair` of attributes for each path.

        If a path is a directory in either tree, its contents follow, and then a `Leave` marker.
        """
        parents: list[Pair] = []
        levels = [iter((top,))]
        while levels:
            if (pair := next(levels[-1], None)) is None:
                levels.pop()
                if parents:
                    left = parents.pop()
                    if parents and left.holds_unselected:
                        parents[-1].holds_unselected = True
                    yield Leave(left)
                continue
            has_directory = is_directory(pair.a) or is_directory(pair.b)
            if self._selection and parents and not self._selection.takes(pair.path, is_directory=has_directory):
                pair.is_selected = False
                if pair.b is not None:
                    pair.holds_unselected = parents[-1].holds_unselected = True
                if not has_directory or not self._selection.enters(pair.path):
                    continue
            if not has_directory:
                yield pair
                continue
            try:
                in_a, in_b = self._listings(pair)
            except OSError as error:  # an empty directory in its place would look like a complete copy
                if parents:
                    parents[-1].holds_unselected = True
                self._on_error(error)
                continue
            yield pair
            parents.append(pair)
            levels.append(iter(()) if pair.is_pruned else self._children(pair.path, in_a, in_b))

    def _listings(self, pair: Pair) -> tuple[dict[str, Status], dict[str, Status]]:
        names = self._names_in(pair.path) if self._names_in and is_directory(pair.a) and is_directory(pair.b) else None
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
        if self._settle is not None and in_a.keys() - in_b.keys():
            for name in in_b:
                spellings.setdefault(folded(name), []).append(name)
        taken = set(filter(is_part_name, in_a))
        for name in sorted(in_a):
            pair = Pair(prefix + name, in_a[name], in_b.pop(name, None))
            pair.is_part_taken = bool(taken) and not taken.isdisjoint(part_names(name))
            if pair.b is None and self._settle is not None and self._takes(pair):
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
        assert self._settle is not None
        self._settle()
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
