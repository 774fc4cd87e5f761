"""The end of a move from one side to the other: the source is removed once its copy is known to be safe."""

from __future__ import annotations

import errno
import functools
import os
import stat
from collections.abc import Callable

from dfslib.client.copying import check_not_inside
from dfslib.client.namenode import HttpNameNode
from dfslib.client.parallel import Tally, run_all
from dfslib.client.transfers import JOBS, TransferOptions
from dfslib.client.trees.comparing import Kind, Options, Reading, compare
from dfslib.client.trees.sides import Side, Status
from dfslib.client.trees.syncing import Syncer, plan


def remove_copied(a: Side, b: Side, options: TransferOptions) -> None:
    """Remove A, all of which B has by now: read again on both sides, compared, and on the disks. Where anything
    differs, or is no copy but the file itself, nothing is removed; what came into A or changed since stays. Of
    `options` these count: `jobs`, `rate_bytes_s`, `on_error`."""
    failures: list[OSError] = []
    outcome = compare(a, b, _reading(options, failures.append))
    for difference in outcome.differences:
        if difference.kind not in (Kind.ONLY_B, Kind.ATTRIBUTES):
            failures.append(OSError(0, "not removed, its copy is another one", a.place(difference.path)))
    for path in outcome.shared:
        failures.append(OSError(0, f"not removed, {b.place(path)} is the same file", a.place(path)))
    found = [*outcome.equal.items(), *((step.path, step.a) for step in outcome.differences)]
    files = {path: status for path, status in found if status is not None and path not in outcome.directories}
    if not failures:
        _each(files | outcome.directories, functools.partial(_complete, a, b), failures.append)
    if not failures:
        _each(files, b.make_durable, failures.append)
        _each(outcome.directories, b.make_durable, failures.append)
    if not failures:
        _each(files, a.remove, failures.append)
        for path in sorted(outcome.directories, key=lambda path: path.split("/"), reverse=True):
            _try(functools.partial(a.remove, path, outcome.directories[path]), failures.append)
    for error in failures:
        options.on_error(error)


def require_no_link(a: Side, b: Side) -> None:
    """Before a move: raises FileExistsError where its copy would go through a symbolic link of B's, and replace what
    nobody has named."""
    tops = a.status(""), b.status("")
    if tops[0] is None or tops[1] is None or stat.S_ISLNK(tops[0].st_mode):
        return
    if stat.S_ISLNK(tops[1].st_mode):
        links = [""]
    else:
        differences = compare(a, b, Options(on_error=lambda _: None)).differences  # the copy tells what is not read
        links = [one.path for one in differences if one.kind is Kind.TYPE and one.b and stat.S_ISLNK(one.b.st_mode)]
    if links:
        raise FileExistsError(errno.EEXIST, "not moved, a link is in the way", b.place(links[0]))


def copy_within(namenode: HttpNameNode, a: Side, b: Side, options: TransferOptions) -> None:
    """The beginning of a move from or to an export: B gets what A has, with modes and times. Raises OSError where B
    lies in A."""
    check_not_inside(os.fsencode(a.top), os.fsencode(b.top))
    outcome = compare(a, b, _reading(options, options.on_error))
    Syncer(namenode, a, b, options).run(plan(outcome, delete=False), outcome.directories)


def _reading(options: TransferOptions, on_error: Callable[[OSError], None]) -> Options:
    return Options(
        Reading.ALWAYS, follow=False, jobs=options.jobs, on_error=on_error, rate_bytes_s=options.rate_bytes_s
    )


def _complete(a: Side, b: Side, path: str, found: Status) -> None:
    b.complete(path, found, {} if stat.S_ISLNK(found.st_mode) else a.extended(path))


def _each(found: dict[str, Status], action: Callable[[str, Status], None], on_error: Callable[[OSError], None]) -> None:
    actions = [functools.partial(action, path, status) for path, status in found.items()]
    run_all([functools.partial(_try, action, on_error) for action in actions], JOBS, Tally(None))


def _try(action: Callable[[], None], on_error: Callable[[OSError], None]) -> None:
    try:
        action()
    except OSError as error:
        on_error(error)
