"""How `dfs login` gets a user's login: with a password, or with an approval in a browser."""

from __future__ import annotations

import errno
import getpass
import os
import sys
import time
from typing import TYPE_CHECKING, Final, NamedTuple

from dfslib.cli.invocation import Invocation, UsageError

if TYPE_CHECKING:
    from dfslib.client.results import LoginInfo, TokenInfo

_INPUT_BYTES: Final = 16384
_POLL_S: Final = 1.0
_APPROVAL_S: Final = 600


class UserLogin(NamedTuple):
    """A new login. `description` continues the sentence "logged in to HOST"."""

    secret: str
    description: str
    is_admin: bool


def input_lines() -> list[str]:
    """Return the lines of standard input, however an editor has saved them. There is at least one."""
    from dfslib.runtime.shown_token import decode_text

    return [line.strip() for line in decode_text(sys.stdin.buffer.read(_INPUT_BYTES)).split("\n")]


def read_secret(prompt: str) -> str:
    """Prompt without an echo on a terminal, or else read the first line of standard input."""
    if not sys.stdin.isatty():
        return input_lines()[0]
    try:
        return getpass.getpass(prompt).strip()
    except EOFError:
        return ""


def describe(invocation: Invocation, token: str = "") -> LoginInfo:
    """Ask the namenode about `token`, whatever token the command itself has."""
    from dfslib.client.namenode import HttpNameNode

    urls = ",".join(invocation.namenode.transport.urls)
    with HttpNameNode(urls, invocation.timeout_s, token=token or str) as namenode:
        return namenode.whoami()


def with_password(user: str, invocation: Invocation) -> UserLogin:
    from dfslib.runtime.logins import token_name

    if not (password := read_secret("Password: ")):
        raise UsageError("no password was given: use the prompt or standard input")
    made = invocation.namenode.log_in(user, password, name=token_name(), device=known_device(user, invocation))
    keep_device(user, made.device, invocation)
    return _described(made.token, made)


def known_device(user: str, invocation: Invocation) -> str:
    """Return the proof that the user has logged in here before, or "". With it, strangers cannot block a login."""
    from dfslib.runtime import logins

    try:
        return logins.find_device(invocation.namenode.transport.urls[0], user)
    except OSError as error:
        invocation.write_error(f"dfs: cannot read {error.filename}: {error.strerror}")
        return ""


def keep_device(user: str, proof: str, invocation: Invocation) -> None:
    """Store the proof for `known_device`. A failure is only a warning, because the password has been accepted."""
    from dfslib.runtime import logins

    try:
        logins.store_device(invocation.namenode.transport.urls, user, proof)
    except OSError as error:
        invocation.write_error(f"dfs: cannot remember this device for later logins: {error.strerror}")


def in_browser(invocation: Invocation) -> UserLogin:
    """Choose a token, and wait until a user has approved it on the web page (security/approvals.py)."""
    from urllib.parse import urlencode

    from dfslib.runtime.logins import token_name
    from dfslib.runtime.system import SYSTEM
    from dfslib.security.approvals import approval_code, approval_request
    from dfslib.security.tokens import TOKEN_BYTES, new_token, read_token

    secret = new_token(SYSTEM.chance.randbytes(TOKEN_BYTES))
    token = read_token(secret)
    assert token is not None
    page = describe(invocation).sso_url or invocation.namenode.transport.url
    url = f"{page}#{urlencode({'approve': approval_request(token), 'name': token_name()})}"
    invocation.write_error(f"Open this link in a browser on any machine:\n\n  {url}\n")
    invocation.write_error(f"Log in there, and enter the code {approval_code(token)}. Waiting...")
    _open_browser(url)
    until_s = time.monotonic() + _APPROVAL_S
    while time.monotonic() < until_s:
        if (approved := describe(invocation, secret).token) is not None:
            return _described(secret, approved)
        time.sleep(_POLL_S)
    raise OSError(errno.ETIMEDOUT, f"the login was not approved within {_APPROVAL_S // 60} minutes: try again")


def _open_browser(url: str) -> None:
    """Open the link if there is a desktop. Without one, `webbrowser` would start a text browser in this terminal."""
    has_desktop = sys.platform in ("darwin", "win32") or os.environ.get("DISPLAY") or os.environ.get("WAYLAND_DISPLAY")
    if has_desktop and sys.stderr.isatty() and url.startswith(("http://", "https://")):
        import webbrowser

        webbrowser.open(url)


def _described(secret: str, token: TokenInfo) -> UserLogin:
    from dfslib.cli.tokens import validity

    is_admin = token.rights == "admin"
    return UserLogin(secret, f" as {token.user}{' (admin)' if is_admin else ''} {validity(token)}", is_admin)
