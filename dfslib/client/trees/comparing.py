"""Compares two trees without changing either."""

from __future__ import annotations

import enum
import functools
import stat
from collections.abc import Callable
from typing import NamedTuple

import msgspec

from dfslib.client.parallel import Tally, Workers
from dfslib.client.results import FileInfo
from dfslib.client.transfers import JOBS, raise_error
from dfslib.client.trees.pairing import Leave, Pair, Walk
from dfslib.client.trees.remote_side import in_one_cluster
from dfslib.client.trees.selection import Selection
from dfslib.client.trees.sides import Side, Status, above, is_directory, require_data


class Kind(enum.Enum):
    """The kind of difference between two trees at one path."""

    ONLY_A = "only in A"
    ONLY_B = "only in B"
    TYPE = "type"
    CONTENT = "content"


class Reading(enum.Enum):
    """The policy for when to compare the contents of two files of equal size."""

    NEVER = enum.auto()
    """Never compare contents: files are equal if their modification times are."""
    UNSURE = enum.auto()
    """Compare contents if the modification times differ."""
    ALWAYS = enum.auto()


class Difference(NamedTuple):
    path: str
    kind: Kind


class Options(NamedTuple):
    """Options of a tree comparison.

    `follow`: follow a symbolic link at A's root. `on_error` is called for each entry that cannot be read.
    """

    reading: Reading = Reading.NEVER
    selection: Selection | None = None
    follow: bool = True
    jobs: int = JOBS
    on_error: Callable[[OSError], None] = raise_error
    rate_bytes_s: int | None = None


class Outcome(msgspec.Struct):
    """The result of a tree comparison.

    `differences` lists directories before their contents. `pairs` has every selected path.
    """

    differences: list[Difference]
    pairs: dict[str, Pair]


def compare(a: Side, b: Side, options: Options) -> Outcome:
    """Compare the file types and contents of two trees, but no other attributes. Raises what `on_error` raises."""
    top_a = a.status("", follow=options.follow)
    top = Pair("", top_a, b.status("", follow=top_a is None or not stat.S_ISLNK(top_a.st_mode)))
    outcome = Outcome([], {})
    unselected: dict[str, Pair] = {}
    """Directories that differ only if something selected in them does."""
    tally = Tally(None, options.rate_bytes_s)

    def read(path: str) -> None:
        try:
            if not same_content(a, b, path, tally):
                outcome.differences.append(Difference(path, Kind.CONTENT))
        except OSError as error:
            options.on_error(error)

    with Workers(options.jobs, tally) as workers:
        for pair in Walk(a, b, options.selection, options.on_error).pairs(top):
            if isinstance(pair, Leave):
                continue
            if not pair.is_selected:
                if not is_directory(pair.b):
                    unselected[pair.path] = pair
                continue
            outcome.pairs[pair.path] = pair
            try:
                for one in (*(unselected.pop(path) for path in above(pair.path) if path in unselected), pair):
                    if (kind := difference(a, b, one, options.reading)) is not None:
                        outcome.differences.append(Difference(one.path, kind))
                        continue
                    require_data(a, one.path, one.a)
                    require_data(b, one.path, one.b)
                    if must_read(a, b, one, options.reading):
                        workers.submit(functools.partial(read, one.path))
            except OSError as error:
                options.on_error(error)
    outcome.differences.sort(key=lambda found: found.path.split("/"))
    return outcome


def difference(a: Side, b: Side, pair: Pair, reading: Reading) -> Kind | None:
    """Return how two entries differ, judged without reading their contents, or None if they appear equal."""
    if pair.a is None or pair.b is None:
        return Kind.ONLY_A if pair.b is None else Kind.ONLY_B
    kind = stat.S_IFMT(pair.a.st_mode)
    if kind != stat.S_IFMT(pair.b.st_mode):
        return Kind.TYPE
    if kind == stat.S_IFLNK:
        is_same = a.target(pair.path, pair.a) == b.target(pair.path, pair.b)
    elif kind == stat.S_IFREG:
        is_same = pair.a.st_size == pair.b.st_size and (
            reading is not Reading.NEVER or b.same_time(pair.a.st_mtime_ns, pair.b)
        )
    else:
        is_same = kind not in (stat.S_IFCHR, stat.S_IFBLK) or pair.a.st_rdev == pair.b.st_rdev
    return None if is_same else Kind.CONTENT


def must_read(a: Side, b: Side, pair: Pair, reading: Reading) -> bool:
    """Whether two files with matching attributes still need their contents compared, under the policy `reading`."""
    if reading is Reading.NEVER or pair.a is None or pair.b is None:
        return False
    if (
        not stat.S_ISREG(pair.a.st_mode)
        or not pair.a.st_size
        or (in_one_cluster(a, b) and _same_version(pair.a, pair.b))
    ):
        return False
    return reading is Reading.ALWAYS or not b.same_time(pair.a.st_mtime_ns, pair.b)


def same_content(a: Side, b: Side, path: str, tally: Tally) -> bool:
    return a.digest(path, tally.pace) == b.digest(path, tally.pace)


def _same_version(a: Status, b: Status) -> bool:
    return isinstance(a, FileInfo) and isinstance(b, FileInfo) and a.etag == b.etag != ""
