"""The token that a client or mount sends to its namenode: where it comes from, and what happens after a 401.

The first of these that is set applies: the argument, DFS_TOKEN, DFS_TOKEN_FILE, the stored login (logins.py). Only the
last falls back to the local Docker engine (docker_login.py). The token is in no log, error or `repr`.
"""

from __future__ import annotations

import codecs
import contextlib
import logging
import os
import shlex
import threading
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from dfslib.config import ConfigError, check_token, load
from dfslib.errors import NoToken, Unavailable
from dfslib.runtime import logins
from dfslib.runtime.logins import Login
from dfslib.runtime.logs import event
from dfslib.security.setup_codes import read_setup_code
from dfslib.security.tokens import claims_operator

log = logging.getLogger("dfs.login")

TokenSource = str | Callable[[], str]
"""A token, or a function that returns the current one ("" for none) and raises NoToken if it cannot."""

_READ_BYTES: Final = 16384
"""More than any token has, even in UTF-16: the file may be a device without an end."""
_ENGINE_PAUSE_S: Final = 60.0
"""The least time between two lookups by one client. A refused mount keeps retrying, and each may create a token."""


class ShownToken:
    """The token for the namenodes at `urls`. Safe to use from several threads. Raises ValueError if it is malformed."""

    def __init__(self, source: TokenSource | None = None, urls: Sequence[str] = ()) -> None:
        self._urls = urls
        self._origin = "the given token"
        if source is None:
            source, self._origin = _of_environment()
        elif isinstance(source, str):
            check_token(source)
        self._source = source
        self._stored = _StoredToken(urls) if source is None else None
        self._known = self._stored.read() if self._stored else source if isinstance(source, str) else None

    @property
    def may_change(self) -> bool:
        """Whether the token comes from a function or a file, so that `read` may block and return a new one."""
        return callable(self._source)

    @property
    def is_stored(self) -> bool:
        """Whether the token is the one stored by `dfs login`, which only `renew` reads again."""
        return self._stored is not None

    def text(self) -> str:
        """Return the token as last read, or "" if there is none. Raises NoToken if it cannot be read."""
        return self.read() if self._known is None else self._known

    def read(self) -> str:
        """Call the function or read the token file again. Raises NoToken."""
        if callable(self._source):
            found = self._source()
            self._known = check_token(found) if found else ""
        return self._known or ""

    def renew(self, refused: str) -> str:
        """Return a new token to try after the namenode has rejected `refused`, or the same token if there is no other.

        May block for half a minute. Raises NoToken.
        """
        if self._stored is not None:
            self._known = self._stored.renew(refused)
        return self.read()

    def refusal(self, refused: str) -> NoToken:
        """Return the error for a 401, with the command that resolves it. `refused` is "" if no token was sent."""
        command = f"dfs login {shlex.quote(logins.as_typed(self._urls))}"
        if self._stored is not None:
            return NoToken(self._stored.advice(refused, command))
        if read_setup_code(refused):
            return NoToken(
                "the namenode does not accept this setup code: it changes at each start, and replaces a token only "
                f"until the metadata is open; after that, run `{command}`"
            )
        if claims_operator(refused):
            return NoToken(
                "the namenode does not accept this key or secret: it is another cluster's, the clocks differ, or "
                "another namenode leads and has a key of its own; run the command on the leader's host"
            )
        if not refused:
            return NoToken(f"the namenode requires a token: run `{command}`")
        return NoToken(
            f"the namenode does not accept {self._origin}, which is unknown, revoked or expired: "
            f"replace it, or remove it and run `{command}`"
        )


class _StoredToken:
    """The token that `dfs login` has stored for a list of namenode addresses.

    The token is used only if the same one is stored for every address. So it is never sent to an address that it was
    not stored for, and a missing login is noticed at once and not at the first failover.
    """

    def __init__(self, urls: Sequence[str]) -> None:
        self._urls = urls
        self._found: list[Login | None] = []
        self._problem = ""
        self._created = ""
        self._next_lookup_s = 0.0
        self._lock = threading.Lock()

    def read(self) -> str:
        try:
            self._found = [logins.find(url) for url in self._urls]
        except OSError as error:  # an open cluster needs no token, so only a 401 reports this
            self._found, self._problem = [], f"cannot read {error.filename}: {error.strerror}"
        tokens = {login.token if login else "" for login in self._found}
        return tokens.pop() if len(tokens) == 1 else ""

    def renew(self, refused: str) -> str:
        with self._lock:
            for token in (self.read(), self._created):
                if token and token != refused:
                    return token
            # A user who logged in with limited rights must not become an admin when that token ends.
            if all(login.is_admin for login in self._found if login) and time.monotonic() >= self._next_lookup_s:
                self._next_lookup_s = time.monotonic() + _ENGINE_PAUSE_S
                return self._from_engine() or refused
            return refused

    def _from_engine(self) -> str:
        from dfslib.runtime.docker_login import token_from_engine  # most clients never get a 401

        try:
            self._created = token_from_engine(self._urls)
            if self._created:
                logins.store(self._urls, Login(self._created, is_admin=True))
        except Unavailable as error:
            self._problem = error.message
        except OSError as error:
            log.warning(event("cannot store the token from Docker; the next run creates another", reason=error))
        return self._created

    def advice(self, refused: str, command: str) -> str:
        note = f" ({self._problem})" if self._problem else ""
        if refused:
            return (
                "the namenode does not accept the stored token, which was revoked, has expired or belongs to an "
                f"earlier cluster: run `{command}`{note}"
            )
        for url, login in zip(self._urls, self._found, strict=False):
            if login is not None:
                file = shlex.quote(str(logins.file_of(url)))
                return (
                    f"the namenode requires a token, and the one stored for {logins.as_typed([url])} is not stored for "
                    f"all of these addresses: if they are one cluster, run `{command} < {file}`{note}"
                )
        advice = f"the namenode requires a token: run `{command}`, or set DFS_TOKEN{note}"
        # The setup code is spent by now, so a login under another name of the same host is the only way in.
        with contextlib.suppress(OSError):  # `note` reports an unreadable folder
            if others := logins.stored_urls():
                other = shlex.quote(logins.as_typed(others[:1]))
                advice += f"; if you mean the cluster that you are logged in to, use that address: DFS_URL={other}"
        return advice


def stored_token(urls: Sequence[str]) -> TokenSource:
    """Return a source of the token that `dfs login` has stored for these addresses, whatever the environment sets."""
    return _StoredToken(urls).read


def decode_text(data: bytes) -> str:
    """Decode a small file as editors and shells save it: UTF-8 with or without a BOM, or UTF-16 with one."""
    is_wide = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    return data.decode("utf-16" if is_wide else "utf-8-sig", "replace").strip()


def token_of_file(path: Path) -> str:
    """Return the token in a file. Raises NoToken."""
    try:
        with path.open("rb") as file:
            text = decode_text(file.read(_READ_BYTES))
    except OSError as error:
        raise NoToken(f"cannot read the token file {path}: {error.strerror}") from error
    try:
        return check_token(text)
    except ValueError:
        found = "more than one word, or characters that are not ASCII" if text else "nothing"
        raise NoToken(f"the token file {path} holds no token: it contains {found}") from None


def authorization(token: str) -> dict[str, str]:
    """Return the header that carries a token (RFC 6750, 2.1), or none for ""."""
    return {"Authorization": f"Bearer {token}"} if token else {}


def _of_environment() -> tuple[TokenSource | None, str]:
    """Return the token or token file that the environment specifies, if any, and a description of that source.

    Raises ValueError.
    """
    try:
        found = load(os.environ, "DFS_TOKEN", "DFS_TOKEN_FILE")
    except ConfigError as error:
        raise ValueError(str(error)) from None
    if found["DFS_TOKEN"] is not None:
        return found["DFS_TOKEN"], "the token in DFS_TOKEN"
    if found["DFS_TOKEN_FILE"] is not None:
        path = found["DFS_TOKEN_FILE"].absolute()  # a mount leaves its working directory
        return partial(token_of_file, path), "the token in DFS_TOKEN_FILE"
    return None, ""
