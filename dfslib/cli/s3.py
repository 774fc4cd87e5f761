"""The `dfs s3` command: run an S3 gateway, and manage its keys and buckets."""

from __future__ import annotations

import argparse
import errno
from collections.abc import Callable
from typing import Final, NamedTuple

from dfslib.cli import tokens
from dfslib.cli.arguments import local_path, nonempty, whole_number
from dfslib.cli.command import Command, add_json
from dfslib.cli.invocation import Invocation, UsageError
from dfslib.cli.key_options import add_key_options
from dfslib.cli.paths import remote_path
from dfslib.cli.quoting import on_one_line
from dfslib.cli.servers import CLASSES, LOOPBACK, S3_PORT_OFFSET, serve_gateway
from dfslib.cli.tables import align
from dfslib.cli.user_login import read_secret
from dfslib.server_urls import DEFAULT_PORT

_PORT: Final = DEFAULT_PORT + S3_PORT_OFFSET
_ACCESS_KEY_LENGTH: Final = 20
"""That of AWS and MinIO. Their secrets are longer."""


def _serve(args: argparse.Namespace, invocation: Invocation) -> None:
    serve_gateway("s3 serve", CLASSES["gateway"], _PORT, args, invocation)


def _create_key(args: argparse.Namespace, invocation: Invocation) -> None:
    if args.uid is None and (args.gid is not None or args.groups is not None):
        raise UsageError("--gid and --groups require --uid")
    dfs = invocation.namenode
    secret = None if args.target is None else read_secret(f"Secret key of {on_one_line(args.target)}: ")
    existed = not tokens.is_missing(args.path, invocation)
    made = dfs.create_s3_key(
        args.path or "/", args.rights or "rw", ttl_s=args.ttl, name=args.name or "", uid=args.uid, gid=args.gid,
        groups=args.groups or (), user=args.user, access_key=args.target, secret_key=secret,
    )  # fmt: skip
    may_be_new = not existed and (made.user is None or (own := dfs.whoami().token) is None or own.rights == "admin")
    linked = [bucket.path for bucket in dfs.buckets() if bucket.linked] if may_be_new else []
    if may_be_new and made.path not in linked:  # also with --quiet and --json: the path may be mistyped
        invocation.write_error(
            f"dfs: {on_one_line(made.path)} did not exist and was created. If the path is wrong, run "
            f"`dfs s3 key rm {made.access_key}` and remove the directory"
        )
    if args.json:
        invocation.json(made.as_json())
        return
    if secret is not None:
        invocation.line(f"imported: {made.access_key} ({made.rights}, {on_one_line(made.path)})")
        return
    if not invocation.quiet:
        scope = f"{made.rights}, {on_one_line(made.path)}"
        invocation.write_error(f"dfs: the key ({scope}) is valid {tokens.validity(made)}; its secret is shown only now")
    invocation.line(f"access_key: {made.access_key}")
    invocation.line(f"secret_key: {made.secret_key}")


def _list_keys(args: argparse.Namespace, invocation: Invocation) -> None:
    keys = [token for token in invocation.namenode.tokens() if token.access_key]
    tokens.show(keys, invocation, "S3 keys", as_json=args.json)


def _remove_key(args: argparse.Namespace, invocation: Invocation) -> None:
    # The operand may be a secret by mistake, which must not get into a URL.
    keys = (token for token in invocation.namenode.tokens() if token.access_key)
    if (
        access_key := next((key.access_key for key in keys if args.target.strip() in (key.access_key, key.id)), None)
    ) is None:
        if len(args.target) > _ACCESS_KEY_LENGTH:
            raise UsageError("give the access key, such as DFS3F2A77C1; `dfs s3 key ls` lists them")
        raise FileNotFoundError(errno.ENOENT, "there is no such access key; `dfs s3 key ls` lists them")
    left = invocation.namenode.revoke_token(access_key)
    if args.json:
        invocation.json([token.as_json() for token in left if token.access_key])
    else:
        invocation.line(f"revoked: {access_key}")


def _list_buckets(args: argparse.Namespace, invocation: Invocation) -> None:
    buckets = invocation.namenode.buckets()
    if args.json:
        invocation.json([bucket.as_json() for bucket in buckets])
    elif not buckets:
        invocation.line("there are no buckets")
    else:
        rows = [[one.name, "public" if one.public else "private", on_one_line(one.path)] for one in buckets]
        invocation.lines(align([["NAME", "ACCESS", "PATH"], *rows], "lll"))


def _link(args: argparse.Namespace, invocation: Invocation) -> None:
    bucket = invocation.namenode.link_bucket(args.target, args.directory)
    if args.json:
        invocation.json(bucket.as_json())
        return
    note = "; it is public, as the directory is under another name" if bucket.public else ""
    invocation.line(f"bucket {bucket.name} is {on_one_line(bucket.path)}{note}")


def _unlink(args: argparse.Namespace, invocation: Invocation) -> None:
    invocation.namenode.unlink_bucket(args.target)
    if args.json:
        invocation.json({"unlinked": args.target})
    else:
        invocation.line(f"unlinked: {args.target}; its files stay")


def _set_public(args: argparse.Namespace, invocation: Invocation) -> None:
    bucket = invocation.namenode.set_bucket_public(args.target, not args.off)
    if args.json:
        invocation.json(bucket.as_json())
    elif bucket.public:
        invocation.line(f"bucket {bucket.name} is public: anyone can read its world-readable files without a key")
    else:
        invocation.line(f"bucket {bucket.name} is private")


class _Action(NamedTuple):
    run: Callable[[argparse.Namespace, Invocation], None]
    operands: tuple[str, ...] = ()
    options: tuple[str, ...] = ()


_ADMIN: Final = ("data_dir", "secret_file", "json")
_ACTIONS: Final = {
    "serve": _Action(_serve, (), ("host", "port", "namenode", "data_dir", "secret_file")),
    "key create": _Action(_create_key, (), ("path", *tokens.CREATE_OPTIONS, *_ADMIN)),
    "key import": _Action(_create_key, ("ACCESS_KEY",), ("path", *tokens.CREATE_OPTIONS, *_ADMIN)),
    "key ls": _Action(_list_keys, (), _ADMIN),
    "key rm": _Action(_remove_key, ("ACCESS_KEY",), _ADMIN),
    "bucket ls": _Action(_list_buckets, (), _ADMIN),
    "bucket link": _Action(_link, ("NAME", "DIR"), _ADMIN),
    "bucket unlink": _Action(_unlink, ("NAME",), _ADMIN),
    "bucket public": _Action(_set_public, ("NAME",), ("off", *_ADMIN)),
}
_OPTIONS: Final = sorted({option for action in _ACTIONS.values() for option in action.options})


def _configure(parser: argparse.ArgumentParser) -> None:
    topics = tuple(dict.fromkeys(name.partition(" ")[0] for name in _ACTIONS))
    actions = tuple(dict.fromkeys(name.partition(" ")[2] for name in _ACTIONS if " " in name))
    parser.add_argument("topic", choices=topics, metavar="|".join(topics), help="see the examples")
    parser.add_argument(
        "action",
        nargs="?",
        choices=actions,
        metavar="ACTION",
        help="key: create, import, ls, rm; bucket: ls, link, unlink, public",
    )
    parser.add_argument("target", metavar="NAME", nargs="?", type=nonempty, help="a bucket's name, or an access key")
    parser.add_argument("directory", metavar="DIR", nargs="?", type=remote_path, help="link: an existing directory")
    tokens.add_create_options(parser, "key")
    parser.add_argument("--off", action="store_true", help="public: make the bucket private again")
    parser.add_argument(
        "--host", type=nonempty, help=f"serve: listen address; 0.0.0.0 means all (default: DFS_HOST, or {LOOPBACK})"
    )
    parser.add_argument("--port", type=whole_number(1, 65535), help=f"serve: port (default: DFS_PORT, or {_PORT})")
    parser.add_argument(
        "--namenode", metavar="URL", type=nonempty, help="serve: namenode address (default: DFS_NAMENODE_URL, or --url)"
    )
    parser.add_argument(
        "--data-dir",
        metavar="DIR",
        type=local_path,
        help="serve: directory for the gateway's identity; otherwise the namenode's folder, to use the cluster's key",
    )
    add_key_options(parser, has_data_dir=True)
    add_json(parser)


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    name = " ".join(filter(None, (args.topic, args.action)))
    if (action := _ACTIONS.get(name)) is None:
        known = [" ".join((one, *_ACTIONS[one].operands)) for one in _ACTIONS if one.startswith(args.topic)]
        raise UsageError(f"usage: dfs s3 {' | '.join(known)}")
    if sum(operand is not None for operand in (args.target, args.directory)) != len(action.operands):
        raise UsageError(f"usage: dfs s3 {' '.join((name, *action.operands))}")
    for option in _OPTIONS:
        if option not in action.options and (value := getattr(args, option)) is not None and value is not False:
            flag = value if option == "rights" else option.replace("_", "-")
            raise UsageError(f"--{flag} does not apply to: dfs s3 {name}")
    if name != "serve":
        tokens.use_root_key(args, invocation)
    action.run(args, invocation)


COMMAND = Command(
    examples="""\
  dfs s3 serve                                  a gateway on 127.0.0.1:8190, until Ctrl-C
  dfs s3 serve --host 0.0.0.0 --namenode 10.0.0.1:8180
  dfs s3 key create                             read and write the whole tree
  dfs s3 key create --path /buckets/photos --ro --ttl 30d --name tablet
  dfs s3 key import ACCESS_KEY < secret.txt     keep a key from another server; takes the options of create
  dfs s3 key ls
  dfs s3 key rm DFS3F2A77C1
  dfs s3 bucket link photos /home/ann/photos    serve an existing directory as a bucket
  dfs s3 bucket unlink photos                   the files stay
  dfs s3 bucket public site                     anyone may read its world-readable files; --off ends that
  dfs s3 bucket ls

A bucket is a directory in /buckets, or a linked directory. A key is a token that only S3 gateways accept, so
`dfs token` lists and revokes it too. Keys, links and public access need an admin token.""",
    configure=_configure,
    run=_run,
)
