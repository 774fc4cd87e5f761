"""The `dfs snapshot` command: create, list, lock, delete, compare and roll back snapshots, and purge files."""

from __future__ import annotations

import argparse
import errno
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, NamedTuple

from dfslib.cli import snapshot_locks, snapshot_schedule
from dfslib.cli.arguments import nonempty, period
from dfslib.cli.command import Command, add_json
from dfslib.cli.invocation import Invocation, UsageError
from dfslib.cli.paths import SCHEME, remote_path
from dfslib.cli.quoting import on_one_line
from dfslib.cli.sizes import counted, human
from dfslib.cli.status import format_time
from dfslib.cli.tables import align
from dfslib.wire.snapshots import LOST_DATA

if TYPE_CHECKING:
    from dfslib.client.results import NewSnapshot, Restored


class _Action(NamedTuple):
    """A subcommand. `operands` is its usage, with optional ones in brackets. `options` are those that not all take."""

    run: Callable[[argparse.Namespace, Invocation], None]
    operands: str
    options: tuple[str, ...] = ()


def snapshot_name(text: str) -> str:
    """Parse the name of a snapshot. Shell completion recognises this type."""
    return nonempty(text)


def entries(count: int) -> str:
    return counted(count, "entry", "entries")


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("action", choices=tuple(_ACTIONS), metavar="|".join(_ACTIONS), help="see the examples")
    parser.add_argument("path", metavar="DIR", nargs="?", type=remote_path, help="a directory; for purge, any path")
    parser.add_argument("names", metavar="NAME", nargs="*", type=snapshot_name, default=[], help="a snapshot's name")
    parser.add_argument("--ttl", metavar="TIME", type=period, help="create: delete it after this time, such as 30d")
    parser.add_argument(
        "--lock",
        metavar="TIME",
        type=snapshot_locks.lock_or_off,
        help="create, lock, schedule: no token can delete it for this time, such as 30d; for a schedule also `off`",
    )
    parser.add_argument("-y", "--yes", action="store_true", default=None, help="do not ask before a purge or long lock")
    snapshot_schedule.configure(parser)
    add_json(parser)


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    if problem := _usage_error(args):
        raise UsageError(problem)
    _ACTIONS[args.action].run(args, invocation)


def _usage_error(args: argparse.Namespace) -> str:
    """Return a usage error message, or "" if the arguments are valid."""
    for option in (option for action in _ACTIONS.values() for option in action.options):
        if option not in _ACTIONS[args.action].options and getattr(args, option) is not None:
            names = (name for name, action in _ACTIONS.items() if option in action.options)
            return f"--{option} applies only to: dfs snapshot {', '.join(names)}"
    if args.lock == 0 and args.action != "schedule":
        return "a snapshot's lock cannot be removed: `--lock off` applies only to the future snapshots of a schedule"
    if args.lock and args.ttl and args.ttl < args.lock:
        return "--ttl is shorter than --lock, but a locked snapshot cannot expire"
    if args.action == "lock" and args.lock is None:
        return "usage: dfs snapshot lock DIR NAME --lock TIME"
    operands = _ACTIONS[args.action].operands.split()
    required = sum(not operand.startswith("[") for operand in operands)
    is_swapped = any(name.startswith(("/", f"{SCHEME}/")) for name in args.names)
    if is_swapped or not required <= (args.path is not None) + len(args.names) <= len(operands):
        return f"usage: dfs snapshot {args.action} {' '.join(operands)}"
    return ""


def _create(args: argparse.Namespace, invocation: Invocation) -> None:
    snapshot_locks.confirm(args.lock, invocation, is_confirmed=args.yes)
    made = invocation.namenode.create_snapshot(args.path, args.names[0], ttl_s=args.ttl, lock_s=args.lock)
    report_snapshot(made, args, invocation)


def _lock(args: argparse.Namespace, invocation: Invocation) -> None:
    snapshot_locks.confirm(args.lock, invocation, is_confirmed=args.yes)
    locked = invocation.namenode.lock_snapshot(args.path, args.names[0], args.lock)
    if args.json:
        invocation.json(locked.as_json())
    else:
        snapshot_locks.report(locked, invocation)


def report_snapshot(made: NewSnapshot, args: argparse.Namespace, invocation: Invocation) -> None:
    from dfslib.client.snapshots import view_of  # imported late to keep --help fast

    if args.json:
        invocation.json(made.as_json())
    elif not invocation.quiet:
        invocation.line(f"created {on_one_line(view_of(made.path, made.name))}")
        snapshot_locks.report(made, invocation)
        if made.retains != made.path and made.locked_until_ns is None:
            kept = "the whole tree" if made.retains == "/" else f"the project {on_one_line(made.retains)}"
            invocation.write_error(
                f"dfs: while it exists, deleted data is retained for {kept}, not only for {on_one_line(made.path)}"
            )
    warn_of_exports(made, invocation)


def warn_of_exports(made: NewSnapshot, invocation: Invocation) -> None:
    """Name the exports that a new snapshot lacks, even with --quiet."""
    if made.exports:
        invocation.write_error(f"dfs: exports are not included: {', '.join(map(on_one_line, made.exports))}")


def _list(args: argparse.Namespace, invocation: Invocation) -> None:
    snapshots = invocation.namenode.snapshots(args.path or "/", sizes=True)
    if args.json:
        invocation.json([snapshot.as_json() for snapshot in snapshots])
        return
    if not snapshots:
        invocation.line("there are no snapshots")
        return
    rows = [["NAME", "KIND", "CREATED", "EXPIRES", "LOCKED UNTIL", "FREES", "PATH"]]
    for one in snapshots:
        expires = "-" if one.expires_ns is None else format_time(one.expires_ns / 1e9)
        locked = "-" if one.locked_until_ns is None else format_time(one.locked_until_ns / 1e9)
        frees = "?" if one.frees is None else human(one.frees)
        created = format_time(one.created_ns / 1e9)
        kind = one.kind + " (incomplete)" * one.incomplete
        rows.append([on_one_line(one.name), kind, created, expires, locked, frees, on_one_line(one.path)])
    invocation.lines(align(rows, "lllllrl"))


def _remove(args: argparse.Namespace, invocation: Invocation) -> None:
    invocation.namenode.delete_snapshot(args.path, args.names[0])


def _diff(args: argparse.Namespace, invocation: Invocation) -> None:
    differences = invocation.namenode.diff_snapshots(args.path, *args.names)
    if args.json:
        invocation.json([difference.as_json() for difference in differences])
        return
    for one in differences:
        invocation.line(f"{one.change:8} {invocation.name(one.path or '.')}{'/' * (one.type == 'directory')}")


def _rollback(args: argparse.Namespace, invocation: Invocation) -> None:
    report_rollback(invocation.namenode.rollback(args.path, args.names[0]), args, invocation)


def report_missing(done: Restored, invocation: Invocation) -> None:
    """Name each file whose data the snapshot has lost, and make the command fail."""
    for path in done.missing:
        invocation.report(OSError(errno.EIO, f"not restored: {LOST_DATA}", path))


def report_rollback(done: Restored, args: argparse.Namespace, invocation: Invocation) -> None:
    report_missing(done, invocation)
    if args.json:
        invocation.json(done.as_json())
    elif not invocation.quiet:
        invocation.line(f"restored {entries(done.restored)} and removed {done.removed}")
        if done.saved_as is not None:
            invocation.line(f"the previous state is in the snapshot {on_one_line(done.saved_as)}")


def _purge(args: argparse.Namespace, invocation: Invocation) -> None:
    path = on_one_line(args.path)
    if not args.yes and not sys.stdin.isatty():
        raise UsageError("snapshot purge cannot be undone and needs confirmation: run it on a terminal, or add --yes")
    question = f"Remove all files at or below {path} from all versions and snapshots? This cannot be undone. [y/N] "
    if not args.yes and not invocation.confirmed(question):
        invocation.complain("nothing was purged")
        return
    files = invocation.namenode.purge(args.path)
    is_live = invocation.namenode.exists(args.path)
    if not files and not is_live:  # after a typing error, the secret is still there
        raise FileNotFoundError(
            errno.ENOENT, "nothing was purged: no version or snapshot has a file at or below it", args.path
        )
    if args.json:
        invocation.json({"files": files})
    elif not invocation.quiet:
        invocation.line(f"purged {counted(files, 'file')} from all versions and snapshots")
    if is_live:
        invocation.write_error(f"dfs: {path} still exists, and new snapshots will include it")


_ACTIONS: Final = {
    "create": _Action(_create, "DIR NAME", ("ttl", "lock", "yes")),
    "lock": _Action(_lock, "DIR NAME", ("lock", "yes")),
    "ls": _Action(_list, "[DIR]"),
    "rm": _Action(_remove, "DIR NAME"),
    "diff": _Action(_diff, "DIR OLD [NEW]"),
    "rollback": _Action(_rollback, "DIR NAME"),
    "schedule": _Action(snapshot_schedule.run, "[DIR]", snapshot_schedule.OPTIONS),
    "purge": _Action(_purge, "PATH", ("yes",)),
}

COMMAND = Command(
    examples="""\
  dfs snapshot create /team v1              readable at /team/.snapshots/v1
  dfs snapshot ls [/team]                   with the space that deleting each would free
  dfs snapshot diff /team v1 [v2]           what changed since v1, or from v1 to v2
  dfs snapshot rollback /team v1            make /team equal to v1; takes a snapshot first
  dfs snapshot lock /team v1 --lock 30d     no token can delete it for 30 days; create takes --lock too
  dfs snapshot rm /team v1
  dfs snapshot purge /team/secret.key       remove files from all history, for good
  dfs snapshot schedule /team --daily 30    take one every day, and keep 30
  dfs snapshot schedule /team --lock 14d    lock each of its new snapshots
  dfs snapshot schedule [/team]             list the schedules
  dfs snapshot schedule --auto off          stop automatic snapshots; the existing ones expire

rm, purge, locks and changes of schedules need an admin token. To restore files, see dfs history and dfs undelete.""",
    configure=_configure,
    run=_run,
)
