"""`dfs token`."""

from __future__ import annotations

import argparse
import os
import re
import time
from typing import TYPE_CHECKING, Final

from dfslib.cli.arguments import nonempty, period, whole_number
from dfslib.cli.command import Command, add_json
from dfslib.cli.invocation import Invocation
from dfslib.cli.key_options import add_key_options, use_key
from dfslib.cli.paths import remote_path
from dfslib.cli.quoting import on_one_line
from dfslib.cli.servers import is_here
from dfslib.cli.status import moment
from dfslib.cli.tables import align
from dfslib.model import ID_MAX

if TYPE_CHECKING:
    from dfslib.client.tokens import TokenInfo

_TOKEN: Final = re.compile(r"dfs_([0-9a-f]{8})_.*")
_OF_CREATE: Final = ("rights", "ttl", "name", "uid", "gid", "groups")
_ID: Final = whole_number(0, ID_MAX)


def _ids(text: str) -> tuple[int, ...]:
    return tuple(map(_ID, text.split(",")))


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "action",
        choices=("create", "ls", "revoke"),
        metavar="create|ls|revoke",
        help="make one, which is said on the last line and never again; show those that there are; end one",
    )
    parser.add_argument("id", metavar="ID", nargs="?", type=nonempty, help="revoke: the first 8 letters behind dfs_")
    parser.add_argument(
        "--path", metavar="DIR", type=remote_path, help="the directory that it is for; created if missing (default: /)"
    )
    rights = parser.add_mutually_exclusive_group()
    for name, about in (
        ("ro", "create: it reads"),
        ("rw", "create: it reads and changes files (the default)"),
        ("admin", "create: it does everything, and makes tokens"),
    ):
        rights.add_argument(f"--{name}", dest="rights", action="store_const", const=name, help=about)
    parser.add_argument(
        "--uid",
        metavar="N",
        type=_ID,
        help="create: who shows it acts as this user, for whom owners and modes hold (default: as root)",
    )
    parser.add_argument("--gid", metavar="N", type=_ID, help="create: his group (default: the number of --uid)")
    parser.add_argument("--groups", metavar="N,N", type=_ids, help="create: further groups that he is in")
    parser.add_argument("--ttl", metavar="TIME", type=period, help="create: good for so long, as 30d or 12h")
    parser.add_argument("--name", metavar="TEXT", type=nonempty, help="create: whose it is, or what for")
    add_key_options(parser)
    add_json(parser)


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    problem = _misused(args)
    if problem:
        invocation.complain(problem)
        raise SystemExit(2)
    _show_root_key(args, invocation)
    if args.action == "create":
        _create(args, invocation)
    elif args.action == "ls":
        _list(invocation.namenode.tokens(), invocation, as_json=args.json)
    else:
        _revoke(args, invocation)


def _misused(args: argparse.Namespace) -> str:
    """What is wrong with the options, or ""."""
    if args.action != "create" and any(getattr(args, name) is not None for name in _OF_CREATE):
        return "--ro, --rw, --admin, --uid, --gid, --groups, --ttl and --name are for: dfs token create"
    if args.uid is None and (args.gid is not None or args.groups is not None):
        return "--gid and --groups go with --uid"
    if args.uid is not None and args.rights == "admin":
        return "who may do everything acts as root: --admin goes without --uid"
    if args.action == "revoke" and (args.id is None) == (args.path is None):
        return "which token? dfs token revoke ID, or --path DIR for all of a directory"
    if args.action != "revoke" and args.id is not None:
        return f"too many arguments: {args.id}"
    if args.action == "ls" and args.path is not None:
        return "--path is for: dfs token create, and revoke"
    return ""


def _show_root_key(args: argparse.Namespace, invocation: Invocation) -> None:
    """Use the key that an option names, or else that of DFS_SECRET_FILE or DFS_DB_PATH unless a token is set."""
    from dfslib.cli import root_key  # help and bad usage do not need it

    use_key(args, invocation)
    has_token = invocation.token or os.environ.get("DFS_TOKEN") or os.environ.get("DFS_TOKEN_FILE")
    if not has_token and is_here(invocation.url):
        invocation.token = root_key.shown_by_environment(os.environ)


def _create(args: argparse.Namespace, invocation: Invocation) -> None:
    is_first = not invocation.namenode.tokens()
    is_new_directory = args.path is not None and not invocation.namenode.exists(args.path)
    made = invocation.namenode.create_token(
        args.path or "/",
        args.rights or "rw",
        ttl_s=args.ttl,
        name=args.name or "",
        uid=args.uid,
        gid=args.gid,
        groups=args.groups or (),
    )
    if is_new_directory:  # also with --quiet and --json: a typing mistake must not go unnoticed
        invocation.write_error(
            f"dfs: {on_one_line(made.path)} did not exist and was created. If the path is wrong, run "
            f"`dfs token revoke {made.id}` and remove the directory"
        )
    if args.json:
        invocation.json(made.as_json())
        return
    if not invocation.quiet:
        until = "until it is revoked" if made.expires_s is None else f"until {moment(made.expires_s)}"
        invocation.write_error(f"dfs: token {made.id} ({made.rights}, {on_one_line(made.path)}) is good {until}")
        invocation.write_error("dfs: it is told only now. To show it: export DFS_TOKEN=..., or DFS_TOKEN_FILE=FILE")
        if is_first:
            invocation.write_error("dfs: all clients and mounts need a token from now on, unless DFS_AUTH=open")
            invocation.write_error("dfs: new datanodes need an approval or the secret, unless DFS_JOIN=open")
    invocation.line(made.token)


def _revoke(args: argparse.Namespace, invocation: Invocation) -> None:
    whole = _TOKEN.fullmatch(args.id or "")  # of which no more than the id goes into a URL
    token_id = args.id if whole is None else whole[1]
    left = invocation.namenode.revoke_token(token_id, path=args.path)
    if args.json:
        invocation.json([token.as_json() for token in left])
    else:
        invocation.line(f"revoked: {token_id or on_one_line(args.path)}")


def _list(tokens: list[TokenInfo], invocation: Invocation, *, as_json: bool) -> None:
    if as_json:
        invocation.json([token.as_json() for token in tokens])
        return
    if not tokens:
        invocation.line("there are no tokens")
        return
    rows = [["ID", "RIGHTS", "USER", "PATH", "CREATED", "EXPIRES", "NAME"]]
    for token in tokens:
        rows.append(
            [
                token.id,
                token.rights,
                "root" if token.uid is None else f"{token.uid}:{','.join(map(str, (token.gid, *token.groups)))}",
                on_one_line(token.path),
                moment(token.created_s),
                _end(token),
                on_one_line(token.name),
            ]
        )
    for line in align(rows, "lllllll"):
        invocation.line(line)


def _end(token: TokenInfo) -> str:
    if token.expires_s is None:
        return "never"
    return "has expired" if token.expires_s <= time.time() else moment(token.expires_s)


COMMAND = Command(
    examples="""\
  dfs token create --admin                      for who runs the cluster: the first one
  dfs token create --path /photos --ro --ttl 30d --name "Ann's tablet"
  dfs token create --path /home/ann --uid 1000    she owns what she makes, and modes hold for her
  export DFS_TOKEN=$(dfs token create --rw)
  dfs token ls
  dfs token revoke 3f2a77c1
  dfs token create --data-dir /srv/dfs/namenode --admin      on the namenode's machine, where all are lost

Clients need a token, except of a namenode that listens on loopback and has none yet. They take it from DFS_TOKEN,
from the file that DFS_TOKEN_FILE names, or from `dfs login`; mounts also from -o token_file=FILE.""",
    configure=_configure,
    run=_run,
)
