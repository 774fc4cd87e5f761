"""What differs between two trees. Reads both, changes none."""

from __future__ import annotations

import enum
import functools
import stat
from collections.abc import Callable
from dataclasses import dataclass, field

from dfslib.client.parallel import Tally, run_all
from dfslib.client.results import FileInfo
from dfslib.client.transfers import JOBS, raise_error
from dfslib.client.trees.selection import Selection
from dfslib.client.trees.sides import MODE_BITS, Side, Status, above


class Kind(enum.Enum):
    """How two places differ."""

    ONLY_A = "only in A"
    ONLY_B = "only in B"
    TYPE = "type"
    CONTENT = "content"
    ATTRIBUTES = "attributes"


class Reading(enum.Enum):
    """When the contents of two files of one size are read."""

    NEVER = enum.auto()
    """They are equal where their times are."""
    UNSURE = enum.auto()
    """Where their times differ."""
    ALWAYS = enum.auto()


@dataclass(frozen=True, slots=True)
class Difference:
    """`path` is relative to both tops; `a` and `b` are what is there."""

    path: str
    kind: Kind
    a: Status | None
    b: Status | None


@dataclass(frozen=True)
class Options:
    """`on_error`: called for what could not be read; its difference is not known, nor that of anything below.
    `follow`: where A's top is a symbolic link, what it leads to. `rate_bytes_s`: the most that is fetched in a
    second."""

    reading: Reading = Reading.NEVER
    selection: Selection = field(default_factory=Selection)
    follow: bool = True
    jobs: int = JOBS
    on_error: Callable[[OSError], None] = raise_error
    rate_bytes_s: int | None = None


@dataclass
class Outcome:
    """`differences` in the order of a walk, directories before what is in them. `equal` are A's files without one.
    `directories`: those of A, with their attributes; `holding`: those with something in them that was not selected.
    `shared`: files that are one and the same on both sides, which exports and mounts make possible. `unread`: paths
    at which something could not be read, such as the names in a directory."""

    differences: list[Difference] = field(default_factory=list)
    equal: dict[str, Status] = field(default_factory=dict)
    directories: dict[str, Status] = field(default_factory=dict)
    holding: set[str] = field(default_factory=set)
    shared: list[str] = field(default_factory=list)
    unread: set[str] = field(default_factory=set)


def compare(a: Side, b: Side, options: Options) -> Outcome:
    """Links count as such, but for the tops. Raises what `on_error` raises."""
    return _Comparison(a, b, options).run()


class _Comparison:
    def __init__(self, a: Side, b: Side, options: Options) -> None:
        self._a, self._b = a, b
        self._options = options
        self._found: dict[str, Difference] = {}
        self._passing: dict[str, Difference] = {}
        """Directories of A alone that count only where something in them does."""
        self._unsure: list[Difference] = []
        self._unequal: list[Difference] = []
        self._unread: list[Difference] = []
        self._outcome = Outcome()
        self._tally = Tally(None, options.rate_bytes_s)

    def run(self) -> Outcome:
        a = self._a.status("", follow=self._options.follow)
        b = self._b.status("", follow=a is None or not stat.S_ISLNK(a.st_mode))
        pending: list[tuple[str, Status | None, Status | None]] = [("", a, b)]
        while pending:
            path, a, b = pending.pop()
            try:
                is_directory = _is_directory(a) or _is_directory(b)
                if not path or self._options.selection.takes(path, is_directory=is_directory):
                    self._look(path, a, b)
                elif not self._passes(path, a, b):
                    continue
                if is_directory:
                    pending += self._below(path, a, b)
            except OSError as error:
                self._outcome.unread.add(path)
                self._options.on_error(error)
        reads = (functools.partial(self._read, difference) for difference in self._unsure)
        run_all(reads, self._options.jobs, self._tally)
        for difference in self._unequal:
            self._found[difference.path] = difference
        for difference in (*self._unequal, *self._unread):
            self._outcome.equal.pop(difference.path, None)
        self._outcome.unread.update(difference.path for difference in self._unread)
        self._outcome.differences = sorted(self._found.values(), key=lambda found: found.path.split("/"))
        return self._outcome

    def _passes(self, path: str, a: Status | None, b: Status | None) -> bool:
        """Whether there may be something that counts below a path that does not count itself."""
        if b is not None:
            self._outcome.holding.update((path, *above(path)))
        if not (_is_directory(a) or _is_directory(b)) or not self._options.selection.enters(path):
            return False
        if not _is_directory(b):
            self._passing[path] = Difference(path, Kind.ONLY_A if b is None else Kind.TYPE, a, b)
        return True

    def _below(self, path: str, a: Status | None, b: Status | None) -> list[tuple[str, Status | None, Status | None]]:
        in_a = self._a.entries(path) if _is_directory(a) else {}
        in_b = self._b.entries(path) if _is_directory(b) else {}
        names = sorted(in_a.keys() | in_b.keys(), reverse=True)
        return [(f"{path}/{name}" if path else name, in_a.get(name), in_b.get(name)) for name in names]

    def _look(self, path: str, a: Status | None, b: Status | None) -> None:
        if a is not None and _is_directory(a):
            self._outcome.directories[path] = a
        kind = self._kind(path, a, b)
        if kind is None or (kind is Kind.ATTRIBUTES and not path):  # the tops are two places, which people chose
            if a is not None and not _is_directory(a):
                self._outcome.equal[path] = a
                if b is not None and _is_one_file(a, b):
                    self._outcome.shared.append(path)
            return
        for folder in above(path):
            if made := self._passing.pop(folder, None):
                self._found[folder] = made
                if made.a is not None:
                    self._outcome.directories[folder] = made.a
        self._found[path] = Difference(path, kind, a, b)

    def _kind(self, path: str, a: Status | None, b: Status | None) -> Kind | None:
        if a is None or b is None:
            return Kind.ONLY_A if b is None else Kind.ONLY_B
        if stat.S_IFMT(a.st_mode) != stat.S_IFMT(b.st_mode):
            return Kind.TYPE
        if stat.S_ISLNK(a.st_mode):
            return None if self._a.target(path, a) == self._b.target(path, b) else Kind.CONTENT
        attributes = None if _attributes(a) == _attributes(b) else Kind.ATTRIBUTES
        if not stat.S_ISREG(a.st_mode):
            return attributes if stat.S_ISDIR(a.st_mode) else None
        if a.st_size != b.st_size:
            return Kind.CONTENT
        reading, same_time = self._options.reading, a.st_mtime_ns == b.st_mtime_ns
        if reading is Reading.NEVER and not same_time:
            return Kind.CONTENT
        to_read = reading is Reading.ALWAYS or (reading is Reading.UNSURE and not same_time)
        if to_read and a.st_size and not _same_version(a, b):
            self._unsure.append(Difference(path, Kind.CONTENT, a, b))
        return attributes

    def _read(self, unsure: Difference) -> None:
        try:
            if self._a.digest(unsure.path, self._tally.pace) != self._b.digest(unsure.path, self._tally.pace):
                self._unequal.append(unsure)
        except OSError as error:
            self._unread.append(unsure)
            self._options.on_error(error)


def _is_directory(status: Status | None) -> bool:
    return status is not None and stat.S_ISDIR(status.st_mode)


def _attributes(status: Status) -> tuple[int, int]:
    return status.st_mode & MODE_BITS, status.st_mtime_ns


def _is_one_file(a: Status, b: Status) -> bool:
    """Its inode has another number by each way to it. But nobody can give a copy the ctime of its source."""
    return (a.st_ctime_ns, a.st_mtime_ns) == (b.st_ctime_ns, b.st_mtime_ns)


def _same_version(a: Status, b: Status) -> bool:
    return isinstance(a, FileInfo) and isinstance(b, FileInfo) and a.etag == b.etag != ""
