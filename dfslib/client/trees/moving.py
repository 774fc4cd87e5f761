"""Moves of files and trees: a rename if that is possible, and otherwise a verified copy and a removal."""

from __future__ import annotations

import errno
import functools
import os
import stat
from collections.abc import Callable

from dfslib.client.copying import check_not_inside, rename
from dfslib.client.parallel import Tally, run_all
from dfslib.client.transfers import JOBS, TransferOptions
from dfslib.client.trees.carrying import Summary
from dfslib.client.trees.comparing import Kind, Options, Reading, compare
from dfslib.client.trees.copier import copy_trees
from dfslib.client.trees.remote_side import RemoteSide, in_one_cluster
from dfslib.client.trees.sides import Side, Status, is_directory
from dfslib.errors import CrossesProjects


def move(a: Side, b: Side, options: TransferOptions, *, replace: bool = True) -> Summary:
    """Move the file or tree `a` to exactly `b`. Without `replace`, raises FileExistsError if that exists.

    To or from a local disk or an export, it is copied with all attributes, and removed only if nothing failed.
    """
    if isinstance(a, RemoteSide) and in_one_cluster(a, b):
        try:
            options.on_file(a.top, rename(a.operations, a.top, b.top, replace=replace).size)
            return Summary()
        except OSError as error:
            if error.errno != errno.EXDEV or isinstance(error.__cause__, CrossesProjects):  # the namenode has tried
                raise
        check_not_inside(os.fsencode(a.top), os.fsencode(b.top))
    if not replace and b.status("") is not None:
        raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), b.top)
    _require_no_link(a, b)
    summary = copy_trees([(a, b)], options._replace(archive=True))
    if not summary.failed:
        _remove_copied(a, b, options)
    return summary


def _remove_copied(a: Side, b: Side, options: TransferOptions) -> None:
    """Remove the source tree `a` after verifying that its copy in `b` is identical and durable.

    Nothing is removed if any file differs or is the source file itself. Files that were added to `a` or changed after
    the comparison are kept. Only `jobs`, `rate_bytes_s` and `on_error` of `options` apply.
    """
    failures: list[OSError] = []
    reading = Options(Reading.ALWAYS, None, False, options.jobs, failures.append, options.rate_bytes_s)
    outcome = compare(a, b, reading)
    for difference in outcome.differences:
        if difference.kind is not Kind.ONLY_B:
            failures.append(OSError(0, "not removed, its copy differs from it", a.place(difference.path)))
    files: dict[str, Status] = {}
    directories: dict[str, Status] = {}
    for path, pair in outcome.pairs.items():
        if pair.a is not None:
            (directories if is_directory(pair.a) else files)[path] = pair.a
            if path in files and pair.b is not None and _is_one_file(pair.a, pair.b):
                failures.append(OSError(0, f"not removed, {b.place(path)} is the same file", a.place(path)))
    if not failures:
        _each(files, b.make_durable, failures.append)
        _each(directories, b.make_durable, failures.append)
    if not failures:
        _each(files, a.remove, failures.append)
        for path in reversed(directories):
            _try(functools.partial(a.remove, path, directories[path]), failures.append)
    for error in failures:
        options.on_error(error)


def _require_no_link(a: Side, b: Side) -> None:
    """Raise FileExistsError if a move would write through a symbolic link in `b` and overwrite an unrelated file."""
    tops = a.status(""), b.status("")
    if tops[0] is None or tops[1] is None or stat.S_ISLNK(tops[0].st_mode):
        return
    if stat.S_ISLNK(tops[1].st_mode):
        links = [""]
    else:
        pairs = compare(a, b, Options(on_error=lambda _: None)).pairs.values()  # the copy reports what is unreadable
        links = [one.path for one in pairs if one.a and one.b and _is_link(one.b) and not _is_link(one.a)]
    if links:
        raise FileExistsError(errno.EEXIST, "not moved, a symbolic link is in the way", b.place(links[0]))


def _is_link(found: Status) -> bool:
    return stat.S_ISLNK(found.st_mode)


def _is_one_file(a: Status, b: Status) -> bool:
    """Whether two entries are the same file. Exports and mounts change inode numbers, so this compares times.

    A copy never has its source's ctime.
    """
    return (a.st_ctime_ns, a.st_mtime_ns) == (b.st_ctime_ns, b.st_mtime_ns)


def _each(found: dict[str, Status], action: Callable[[str, Status], None], on_error: Callable[[OSError], None]) -> None:
    actions = [functools.partial(action, path, status) for path, status in found.items()]
    run_all([functools.partial(_try, action, on_error) for action in actions], JOBS, Tally(None))


def _try(action: Callable[[], None], on_error: Callable[[OSError], None]) -> None:
    try:
        action()
    except OSError as error:
        on_error(error)
