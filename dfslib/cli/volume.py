"""The `dfs volume` command: list, create, change, clone, roll back and remove the volumes of containers."""

from __future__ import annotations

import argparse
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from dfslib.cli.arguments import nonempty, period
from dfslib.cli.command import Command, add_json
from dfslib.cli.invocation import Invocation, UsageError
from dfslib.cli.paths import remote_path
from dfslib.cli.quoting import on_one_line
from dfslib.cli.sizes import human
from dfslib.cli.snapshot import report_rollback, report_snapshot
from dfslib.cli.tables import align

if TYPE_CHECKING:
    from dfslib.client.results import VolumeInfo

_SETTINGS: Final = {
    "subdir": ("DIR", "its directory (default: /volumes/NAME)"),
    "access": ("MODE", "exclusive (the default), shared or ro"),
    "size": ("SIZE", "its quota, such as 10G; set also takes none"),
    "uid": ("N", "the owner of a new directory"),
    "gid": ("N", "the group of a new directory"),
    "mode": ("MODE", "the mode of a new directory, in octal"),
    "token_file": ("FILE", "the file on each host with the token to mount with"),
    "timeout": ("TIME", "fail calls after this time in an outage; set also takes none"),
}


class _Action(NamedTuple):
    """A subcommand, with the usage of its operands and the options that it takes."""

    run: Callable[[argparse.Namespace, Invocation], None]
    operands: str
    options: tuple[str, ...] = ()


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("action", choices=tuple(_ACTIONS), metavar="|".join(_ACTIONS), help="see the examples")
    parser.add_argument("names", metavar="NAME", nargs="*", type=nonempty, default=[], help="a volume or a snapshot")
    for name, (metavar, about) in _SETTINGS.items():
        kind = remote_path if name == "subdir" else nonempty
        parser.add_argument(_flag(name), dest=_dest(name), metavar=metavar, type=kind, help=about)
    parser.add_argument("--create", action="store_const", const="true", help="create: make --subdir if it is missing")
    parser.add_argument("--data", action="store_true", default=None, help="rm: also remove the directory")
    parser.add_argument("--snapshots", action="store_true", default=None, help="rm --data: also delete its snapshots")
    parser.add_argument("--snapshot", metavar="NAME", type=nonempty, help="clone: copy from this snapshot")
    parser.add_argument("--ttl", metavar="TIME", type=period, help="snapshot: delete it after this time, such as 30d")
    parser.add_argument("--host", type=nonempty, help="takeover: cut off only this host")
    parser.add_argument("--definitions", metavar="DIR", type=remote_path, help="as given to dfs volume-plugin")
    add_json(parser)


def _flag(option: str) -> str:
    return "--" + option.replace("_", "-")


def _dest(option: str) -> str:
    """Return an option's attribute. `timeout` is that of `dfs --timeout`, which limits the command's own requests."""
    return "volume_timeout" if option == "timeout" else option


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    action = _ACTIONS[args.action]
    for option in dict.fromkeys(option for one in _ACTIONS.values() for option in one.options):
        if getattr(args, _dest(option)) is not None and option not in action.options:
            actions = ", ".join(name for name, one in _ACTIONS.items() if option in one.options)
            raise UsageError(f"{_flag(option)} applies only to: dfs volume {actions}")
    count = len(action.operands.split())
    if len(args.names) != count and not (args.names and action.operands.endswith("...")):
        raise UsageError(f"usage: dfs volume {args.action} {action.operands}".rstrip())
    action.run(args, invocation)


def _arguments(args: argparse.Namespace) -> dict[str, Any]:
    """Return the settings that were given and `--definitions`, as arguments for the client."""
    from dfslib.client.remote_paths import plain  # imported late to keep --help fast
    from dfslib.errors import InvalidArgument
    from dfslib.wire.volumes import parse_options

    given = {name: text for name in (*_SETTINGS, "create") if (text := getattr(args, _dest(name))) is not None}
    if "subdir" in given:
        given["subdir"] = plain(given["subdir"])
    removable = ("size", "timeout") if args.action == "set" else ()
    removed = {name: "none" for name in removable if given.get(name, "").strip().lower() == "none"}
    try:
        options = parse_options({name: text for name, text in given.items() if name not in removed})
    except InvalidArgument as error:
        raise UsageError(error.message) from None
    where = {} if args.definitions is None else {"definitions": args.definitions}
    return {name: getattr(options, name) for name in given} | removed | where


def _list(args: argparse.Namespace, invocation: Invocation) -> None:
    volumes = invocation.namenode.volumes(definitions=args.definitions, removed=True, sizes=True)
    if args.json:
        invocation.json([one.as_json() for one in volumes])
    elif not volumes:
        invocation.line("there are no volumes")
    else:
        _show(volumes, invocation)


def _show(volumes: list[VolumeInfo], invocation: Invocation) -> None:
    from dfslib.wire.volumes import DEFINITIONS

    rows = [["NAME", "ACCESS", "SIZE", "QUOTA", "STATE", "HOSTS", "DIRECTORY", "DEFINITIONS"]]
    for one in sorted(volumes, key=lambda one: one.state == "removed"):
        hosts = ",".join(user.host if user.connected else f"{user.host}(away)" for user in one.users)
        size, quota = ("-" if count is None else human(count) for count in (one.bytes, one.max_bytes))
        state = "left-behind" if one.state == "removed" else "in-use" if one.state == "ready" and hosts else one.state
        access = "-" if one.state == "removed" else one.access
        rows.append(
            [*map(on_one_line, (one.name, access, size, quota, state, hosts or "-", one.subdir, one.definitions))]
        )
    is_default = all(one.definitions == DEFINITIONS for one in volumes)
    for line in align([row[:-1] for row in rows] if is_default else rows, "llrrllll"):
        invocation.line(line)


def _report(volume: VolumeInfo, args: argparse.Namespace, invocation: Invocation) -> None:
    if args.json:
        invocation.json(volume.as_json())
    elif not invocation.quiet:
        _show([volume], invocation)


def _create(args: argparse.Namespace, invocation: Invocation) -> None:
    _report(invocation.namenode.create_volume(*args.names, **_arguments(args)), args, invocation)


def _set(args: argparse.Namespace, invocation: Invocation) -> None:
    if (args.access, args.size, args.volume_timeout) == (None, None, None):
        raise UsageError("usage: dfs volume set NAME, with --access, --size or --timeout")
    _report(invocation.namenode.set_volume(*args.names, **_arguments(args)), args, invocation)


def _remove(args: argparse.Namespace, invocation: Invocation) -> None:
    if args.snapshots and not args.data:
        raise UsageError("--snapshots needs --data")
    what = {"data": bool(args.data), "snapshots": bool(args.snapshots), **_arguments(args)}
    for name in args.names:
        with invocation.reporting():
            invocation.namenode.remove_volume(name, **what)


def _clone(args: argparse.Namespace, invocation: Invocation) -> None:
    clone = invocation.namenode.clone_volume(*args.names, snapshot=args.snapshot, **_arguments(args))
    _report(clone, args, invocation)


def _snapshot(args: argparse.Namespace, invocation: Invocation) -> None:
    made = invocation.namenode.snapshot_volume(*args.names, ttl_s=args.ttl, **_arguments(args))
    report_snapshot(made, args, invocation)


def _rollback(args: argparse.Namespace, invocation: Invocation) -> None:
    report_rollback(invocation.namenode.rollback_volume(*args.names, **_arguments(args)), args, invocation)


def _take_over(args: argparse.Namespace, invocation: Invocation) -> None:
    hosts = invocation.namenode.take_over_volume(*args.names, host=args.host, **_arguments(args))
    if args.json:
        invocation.json({"hosts": hosts})
    elif not hosts and args.host is not None:
        invocation.complain(f"{on_one_line(args.host)} was not using the volume: dfs volume ls shows its hosts")
    elif not invocation.quiet:
        invocation.line(f"cut off {on_one_line(', '.join(hosts))}" if hosts else "no host was using the volume")


_ACTIONS: Final = {
    "ls": _Action(_list, ""),
    "create": _Action(_create, "NAME", (*_SETTINGS, "create")),
    "set": _Action(_set, "NAME", ("access", "size", "timeout")),
    "rm": _Action(_remove, "NAME...", ("data", "snapshots")),
    "clone": _Action(_clone, "NAME NEW", ("snapshot", "subdir", "access", "token_file")),
    "snapshot": _Action(_snapshot, "NAME SNAPSHOT", ("ttl",)),
    "rollback": _Action(_rollback, "NAME SNAPSHOT"),
    "takeover": _Action(_take_over, "NAME", ("host",)),
}

COMMAND = Command(
    examples="""\
  dfs volume ls                            also lists the directories of removed volumes
  dfs volume create db --size 10G --uid 999 --mode 700
  dfs volume create media --subdir /media --access ro
  dfs volume set uploads --access shared   let several hosts write it
  dfs volume clone db db-test              copies no data
  dfs volume snapshot db v1
  dfs volume rollback db v1                refused while a host uses it
  dfs volume takeover db                   cut off its hosts, as in a power cut
  dfs volume rm db-test --data             without --data, the directory stays

dfs volume-plugin serves volumes to Docker. set --size and rm --snapshots need an admin token.""",
    configure=_configure,
    run=_run,
)
