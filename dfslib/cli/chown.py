"""The `dfs chown` command: change owners."""

from __future__ import annotations

import argparse

from dfslib.cli.command import Command
from dfslib.cli.invocation import Invocation
from dfslib.cli.paths import expand_for_write, remote_path
from dfslib.model import ID_MAX

try:
    import grp
    import pwd
except ImportError:  # not available on Windows
    grp = pwd = None  # type: ignore[assignment]


def _owner(text: str) -> tuple[int, int]:
    """Parse `USER`, `USER:GROUP`, `:GROUP` or `USER:` (the login group) into (uid, gid); -1 means unchanged."""
    user, colon, group = text.partition(":")
    if not user and not group:
        raise argparse.ArgumentTypeError(f"{text!r} is not an owner such as user, user:group, :group or 1000:1000")
    uid = gid = -1
    try:
        if user:
            uid = int(user) if user.isascii() and user.isdigit() else pwd.getpwnam(user).pw_uid
        if group:
            gid = int(group) if group.isascii() and group.isdigit() else grp.getgrnam(group).gr_gid
        elif colon:
            gid = pwd.getpwuid(uid).pw_gid
    except (KeyError, AttributeError, OverflowError, ValueError):
        raise argparse.ArgumentTypeError(f"{text!r}: no such user or group on this machine; use numeric ids") from None
    if max(uid, gid) > ID_MAX:
        raise argparse.ArgumentTypeError(f"{text!r}: ids must be at most {ID_MAX}")
    return uid, gid


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "owner", metavar="OWNER", type=_owner, help="user, user:group or :group, as local names or numeric ids"
    )
    parser.add_argument("paths", metavar="PATH", type=remote_path, nargs="+")
    parser.add_argument("-R", "--recursive", action="store_true", help="change directories and their contents")
    parser.add_argument("--no-dereference", action="store_true", help="change a symbolic link, not its target")


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    uid, gid = args.owner
    for path in expand_for_write(invocation, args.paths, whole=args.recursive):
        with invocation.reporting():
            if not args.recursive:
                invocation.namenode.chown(path, uid, gid, follow_symlinks=not args.no_dereference)
                continue
            for found in invocation.walker().walk(path):
                if uid not in (-1, found.info.uid) or gid not in (-1, found.info.gid):
                    with invocation.reporting():
                        invocation.namenode.chown(found.path, uid, gid, follow_symlinks=False)


COMMAND = Command(
    examples="""\
  dfs chown alice /home/alice
  dfs chown -R alice:staff /projects
  dfs chown 1000:1000 /data""",
    configure=_configure,
    run=_run,
)
