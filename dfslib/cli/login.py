"""`dfs login`: stores a token, which it checks or gets for a password, an approval or the setup code."""

from __future__ import annotations

import argparse
import os
import re
import sys
from typing import TYPE_CHECKING, Final

from dfslib.cli import user_login
from dfslib.cli.arguments import nonempty, whole_number
from dfslib.cli.command import Command
from dfslib.cli.invocation import Invocation, UsageError, describe
from dfslib.cli.user_login import read_secret
from dfslib.security.setup_codes import read_setup_code

if TYPE_CHECKING:
    from dfslib.runtime.logins import Login

_LIKE_CODE: Final = re.compile(r"[0-9A-Z]{4}(-[0-9A-Z]{4}){3}")
"""A setup code as the log prints it. In lower case it could be a host name."""
_PROMPT: Final = (
    "A new cluster prints a setup code in the namenode's log. For any other, an admin runs `dfs token create`.\n"
    "Setup code or token: "
)


def add_address(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "host",
        metavar="HOST",
        nargs="?",
        type=nonempty,
        help="the namenode: a host, HOST:PORT or a URL; comma-separated for a group (default: as for --url)",
    )
    parser.add_argument("port", metavar="PORT", nargs="?", type=whole_number(1, 65535), help="(default: 8180)")


def urls_of(args: argparse.Namespace, invocation: Invocation) -> tuple[str, ...]:
    """Return the namenode URLs from the HOST and PORT arguments or, without HOST, the configured ones.

    Raises UsageError for bad usage.
    """
    from dfslib.security.tokens import read_token
    from dfslib.server_urls import DEFAULT_PORT, check_url, full_urls  # imported late to keep --help fast

    if args.host is None:
        return full_urls(invocation.url)
    try:
        if args.url is not None:
            raise ValueError("cannot be combined with --url or --profile")
        # a secret used as a host name would be sent to DNS
        if read_token(args.host.strip()) or _LIKE_CODE.fullmatch(args.host.strip()):
            raise ValueError("is missing: give the namenode's address first, and the token or setup code as --code")
        urls = full_urls(args.host, args.port or DEFAULT_PORT)
        for url in urls:
            check_url(url)
    except ValueError as error:
        raise UsageError(f"HOST {error}") from error  # do not echo the argument: it may be a token in the wrong place
    return urls


def add_setup_code(parser: argparse.ArgumentParser) -> None:
    """Add the `--code` option, which lets a command authenticate with the setup code before any token exists."""
    parser.add_argument(
        "--code",
        dest="setup_code",
        metavar="CODE",
        type=_setup_code,
        help="the setup code from the namenode's log, instead of a token, while its metadata is not open",
    )


def _setup_code(text: str) -> str:
    if (code := read_setup_code(text)) is None:
        raise argparse.ArgumentTypeError("a setup code has the form XXXX-XXXX-XXXX-XXXX")
    return code


def _configure(parser: argparse.ArgumentParser) -> None:
    add_address(parser)
    way = parser.add_mutually_exclusive_group()
    way.add_argument("--user", metavar="NAME", type=nonempty, help="log in with a password (prompt, or standard input)")
    way.add_argument("--sso", action="store_true", help="log in on the web page, in a browser on any machine")
    way.add_argument("--code", type=nonempty, help="the setup code or a token (default: prompt, or standard input)")


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    from dfslib.runtime import logins

    urls = urls_of(args, invocation)
    invocation.url = ",".join(urls)
    invocation.token = str  # no token, whatever is stored or set
    if not (args.user or args.sso or args.code) and sys.stdin.isatty():
        _ask_for_way(args, invocation)
    code, role, is_member = None, "", False
    if args.user or args.sso:
        logins.make_folder()
        token = user_login.with_password(args.user, invocation) if args.user else user_login.in_browser(invocation)
        login: Login | None = logins.Login(token.secret, is_admin=False, is_of_user=True)
        role, is_member = token.description, not token.is_admin
    else:
        secret = read_secret(_PROMPT) if args.code is None else args.code.strip()
        if not secret:
            raise UsageError("no setup code or token was given: use the prompt, --code or standard input")
        logins.make_folder()  # fail before the code, which works only once, is spent
        code = read_setup_code(secret)
        login = _exchange(code, invocation) if code else _check(secret, invocation)
    if login is None:
        return
    try:
        replaced = logins.find(urls[0]) if is_member else None
        logins.store(urls, login)
    except OSError as error:
        invocation.complain(f"cannot store the token: {describe(error)}")
        if code:
            invocation.complain("the setup code is spent, so keep the admin token that follows")
            invocation.line(login.token)
        return
    if not invocation.quiet:
        invocation.line(f"logged in to {logins.as_typed(urls)}{' as an admin' if login.is_admin else role}")
    if replaced is not None and replaced.is_admin:  # it may be the only one, and have never been shown
        invocation.write_error(
            "dfs: this replaces your admin token; for a new one, run on the namenode's host: "
            "dfs token create --admin --data-dir FOLDER"
        )
    for name in ("DFS_TOKEN", "DFS_TOKEN_FILE"):
        if os.environ.get(name):
            invocation.write_error(f"dfs: {name} is set and overrides this login: unset it")


def _ask_for_way(args: argparse.Namespace, invocation: Invocation) -> None:
    """If the cluster has users, ask for a name, and set the option that the answer stands for."""
    from dfslib.security.tokens import read_token

    cluster = user_login.describe(invocation)
    if not (cluster.has_users or cluster.sso_url):
        return
    sys.stderr.write(f"User name (or Enter for {'single sign-on' if cluster.sso_url else 'a token or setup code'}): ")
    sys.stderr.flush()
    answer = sys.stdin.readline().strip()
    if read_token(answer) or _LIKE_CODE.fullmatch(answer):
        args.code = answer
    else:
        args.user, args.sso = answer, not answer and cluster.sso_url is not None


def _exchange(code: str, invocation: Invocation) -> Login:
    from dfslib.client.administration import exchange_setup_code
    from dfslib.errors import Unavailable
    from dfslib.runtime.logins import Login, token_name

    try:
        return Login(exchange_setup_code(invocation.namenode.transport, code, token_name()).token, is_admin=True)
    except OSError as error:
        if isinstance(error.__cause__, Unavailable):
            invocation.complain(
                "the namenode cannot create a token before its metadata is open: "
                "until then, pass the code as --code to dfs status, node, restore and namenode open"
            )
        raise


def _check(token: str, invocation: Invocation) -> Login | None:
    """Verify a token with the namenode, and return the login to store. If it is invalid, print an error and return
    None.
    """
    from dfslib.runtime.logins import Login
    from dfslib.security.tokens import read_token

    if read_token(token) is None:
        invocation.complain(
            "this is neither a setup code (XXXX-XXXX-XXXX-XXXX) nor a complete token (dfs_...); "
            "for a password, add --user"
        )
        return None
    found = user_login.describe(invocation, token)
    if found.status == "unchecked":
        invocation.complain("the namenode cannot check tokens before its metadata is open: try again then")
        return None
    if found.token is not None:
        return Login(token, is_admin=found.token.rights == "admin" and found.token.user is None)
    invocation.complain("the namenode does not accept this token: it is unknown, revoked or expired")
    return None


COMMAND = Command(
    examples="""\
  dfs login 10.0.0.1                              prompts for your name, the setup code or a token
  dfs login 10.0.0.1 --user ann                   prompts for the password
  dfs login 10.0.0.1 --sso                        prints a link to open in any browser
  dfs login 10.0.0.1 --code 7GQ4-ZK2M-0XWD-R9TB
  dfs login https://files.example.org/ < laptop.token
  dfs login node1,node2,node3                     a group, with the addresses that you will use
  sudo dfs login 10.0.0.1                         for /etc/fstab, systemd and the volume plugin

Commands, mounts and Python then use the token for exactly these addresses. It is stored in ~/.config/dfs/tokens/
(XDG_CONFIG_HOME). DFS_TOKEN and DFS_TOKEN_FILE override it. A user's login lasts 30 days, so give a permanent mount a
token from dfs token create.""",
    configure=_configure,
    run=_run,
)
