"""The `dfs s3` command: run an S3 gateway, manage its keys and buckets, and import buckets."""

from __future__ import annotations

import argparse
import errno
from collections.abc import Callable
from typing import Final, NamedTuple

from dfslib.cli import s3_bucket, s3_import, tokens
from dfslib.cli.arguments import local_path, nonempty, whole_number
from dfslib.cli.command import Command, add_json
from dfslib.cli.commands import require_extra
from dfslib.cli.invocation import Invocation, UsageError
from dfslib.cli.key_options import add_key_options
from dfslib.cli.quoting import on_one_line
from dfslib.cli.servers import CLASSES, LOOPBACK, S3_PORT_OFFSET, serve_gateway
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


def _import(args: argparse.Namespace, invocation: Invocation) -> None:
    require_extra("s3 import", "import")
    s3_import.run(args, invocation)


class _Suggestions(tuple[str, ...]):
    """Choices that the shell completes, but that argparse does not enforce: `import` has a URL in their place."""

    __slots__ = ()

    def __contains__(self, _word: object) -> bool:
        return True


class _Action(NamedTuple):
    """An operand in brackets is optional, and one with `...` can be repeated."""

    run: Callable[[argparse.Namespace, Invocation], None]
    operands: tuple[str, ...] = ()
    options: tuple[str, ...] = ()


_ADMIN: Final = ("data_dir", "secret_file", "json")
_SETTING: Final = ("off", *_ADMIN)
_ACTIONS: Final = {
    "serve": _Action(_serve, (), ("host", "port", "namenode", "data_dir", "secret_file")),
    "key create": _Action(_create_key, (), ("path", *tokens.CREATE_OPTIONS, *_ADMIN)),
    "key import": _Action(_create_key, ("ACCESS_KEY",), ("path", *tokens.CREATE_OPTIONS, *_ADMIN)),
    "key ls": _Action(_list_keys, (), _ADMIN),
    "key rm": _Action(_remove_key, ("ACCESS_KEY",), _ADMIN),
    "bucket ls": _Action(s3_bucket.list_buckets, (), _ADMIN),
    "bucket create": _Action(s3_bucket.create, ("NAME",), ("versioning", "lock", "governance", "compliance", *_ADMIN)),
    "bucket show": _Action(s3_bucket.show, ("NAME",), _ADMIN),
    "bucket rm": _Action(s3_bucket.remove, ("NAME",), _ADMIN),
    "bucket link": _Action(s3_bucket.link, ("NAME", "DIR"), _ADMIN),
    "bucket unlink": _Action(s3_bucket.unlink, ("NAME",), _ADMIN),
    "bucket public": _Action(s3_bucket.set_public, ("NAME", "[PREFIX]"), _SETTING),
    "bucket versioning": _Action(s3_bucket.set_versioning, ("NAME", "on|off"), _ADMIN),
    "bucket lock": _Action(s3_bucket.set_lock, ("NAME",), ("governance", "compliance", *_SETTING)),
    "bucket lifecycle": _Action(s3_bucket.set_lifecycle, ("NAME", "[FILE]"), (*s3_bucket.RULE_OPTIONS, *_SETTING)),
    "bucket policy": _Action(s3_bucket.set_policy, ("NAME", "[FILE]"), _SETTING),
    "bucket cors": _Action(s3_bucket.set_cors, ("NAME", "[FILE]"), ("origin", "methods", *_SETTING)),
    "bucket tags": _Action(s3_bucket.set_tags, ("NAME", "[KEY=VALUE...]"), _SETTING),
    "import": _Action(_import, ("URL", "[BUCKET...]"), (*s3_import.OPTIONS, *_ADMIN)),
}
_OPTIONS: Final = sorted({option for action in _ACTIONS.values() for option in action.options})


def _configure(parser: argparse.ArgumentParser) -> None:
    topics = tuple(dict.fromkeys(name.partition(" ")[0] for name in _ACTIONS))
    actions = _Suggestions(dict.fromkeys(name.partition(" ")[2] for name in _ACTIONS if " " in name))
    parser.add_argument("topic", choices=topics, metavar="|".join(topics), help="see the examples")
    parser.add_argument("action", nargs="?", choices=actions, metavar="ACTION", help="for import, the source's URL")
    parser.add_argument("target", metavar="NAME", nargs="?", type=nonempty, help="a bucket's name, or an access key")
    parser.add_argument("more", metavar="ARGUMENT", nargs="*", type=nonempty, help="see the examples")
    tokens.add_create_options(parser, "key")
    s3_bucket.add_options(parser)
    s3_import.add_options(parser)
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
    words = [word for word in (args.topic, args.action, args.target, *args.more) if word is not None]
    name = " ".join(words[: 1 if args.topic in _ACTIONS else 2])
    if (action := _ACTIONS.get(name)) is None:
        known = [one.partition(" ")[2] for one in _ACTIONS if one.startswith(args.topic)]
        raise UsageError(f"usage: dfs s3 {args.topic} {'|'.join(known)}; `dfs s3 --help` has examples")
    count, operands = len(words) - len(name.split()), action.operands
    has_too_many = count > len(operands) and not any("..." in one for one in operands)
    if has_too_many or count < sum(not one.startswith("[") for one in operands):
        raise UsageError(f"usage: dfs s3 {' '.join((name, *operands))}")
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
  dfs s3 bucket create photos --versioning      also: ls, show NAME, rm NAME
  dfs s3 bucket link photos /home/ann/photos    serve an existing directory as a bucket
  dfs s3 bucket unlink photos                   the files stay
  dfs s3 bucket public site                     anyone may list and read its world-readable files; --off ends that
  dfs s3 bucket public shop images              anyone may read images/, but not list it
  dfs s3 bucket versioning photos on
  dfs s3 bucket lock backups --governance 30d   object lock, which is permanent, with a default retention
  dfs s3 bucket lifecycle logs --prefix tmp/ --expire 7d --id tmp
  dfs s3 bucket policy shop policy.json         without a FILE, print it; the same for lifecycle and cors
  dfs s3 bucket cors shop --origin https://shop.example.org --methods GET,PUT
  dfs s3 bucket tags shop team=web
  dfs s3 import http://minio:9000               all buckets, with the key in AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY
  dfs s3 import http://minio:9000 photos --access-key admin     asks for the secret

A bucket is a directory in /buckets, or a linked directory. A key is a token that only S3 gateways accept, so
`dfs token` lists and revokes it too. Keys, links, public access and imports need an admin token. Run an import
again to resume it or to catch up. It lists what it could not carry over, and then exits with status 1.""",
    configure=_configure,
    run=_run,
)
