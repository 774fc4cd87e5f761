"""A WebDAV request: its path, credentials and headers."""

from __future__ import annotations

import asyncio
import re
from base64 import b64decode
from decimal import Decimal
from typing import Final
from urllib.parse import urlsplit

from aiohttp import web

from dfslib import errors
from dfslib.errors import DfsError, InvalidArgument
from dfslib.gateway.webdav import documents
from dfslib.gateway.webdav.fingerprints import fingerprint_of
from dfslib.model import clamped_time
from dfslib.security.tokens import is_token
from dfslib.transfer.body import StalledBody, pieces
from dfslib.transfer.browsers import hostname
from dfslib.wire.conditions import parse_conditions
from dfslib.wire.objects import Caller, Clause, Guard, Name, Term, tree_name
from dfslib.wire.paths import split_path

INFINITY: Final = "infinity"
MTIME_HEADER: Final = "X-OC-Mtime"
MTIME_ACCEPTED: Final = {MTIME_HEADER: "accepted"}
_UNIX_TIME: Final = re.compile(r"\s*-?\d{1,19}(\.\d{1,20})?\s*", re.ASCII)
_TERM: Final = re.compile(r'\s*(not\b\s*)?(?:<([^<>\s]+)>|\[\s*((?:W/)?"[^"]*")\s*\])', re.IGNORECASE)
_LIST: Final = re.compile(rf"\s*(?:<(?P<tag>[^<>\s]+)>\s*)?\((?P<terms>(?:{_TERM.pattern})+)\s*\)\s*", re.IGNORECASE)
_CLAUSES_MAX: Final = 64
_CONDITION_BYTES_MAX: Final = 32 << 10
"""The limit on a conditional header with its repetitions. It is passed on in the session that all clients share."""
_CREDENTIALS_MAX: Final = 1024
"""More characters than a name and a password have together."""
_STATUSES: Final = {
    errors.UnknownKey: 401,
    errors.Exported: 403,
    errors.IsADirectory: 405,
    StalledBody: 408,
    errors.WouldBlock: 423,
    errors.InUse: 423,
    errors.CrossesProjects: 502,  # RFC 4918, 9.9.4: another sub-section of the same server
    errors.SourceChanged: 503,
    errors.TooManyLocks: 507,
}


class Refusal(Exception):
    """An answer with an error status."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


class Request:
    """`names` holds the components of the path, and `is_dir` says that it ends in a slash."""

    def __init__(self, http: web.Request, timeout_s: float, *, is_exposed: bool) -> None:
        """Raises InvalidArgument or NameTooLong for a malformed path or header."""
        self.http: Final = http
        self.headers: Final = http.headers
        self.timeout_s: Final = timeout_s
        for header in ("If", "If-Match", "If-None-Match", "If-Modified-Since", "If-Unmodified-Since", "Lock-Token"):
            value = "".join(self.headers.getall(header, ()))
            if not value.isascii() or len(value) > _CONDITION_BYTES_MAX:
                raise InvalidArgument(f"the {header} header must be ASCII, and at most {_CONDITION_BYTES_MAX} bytes")
        self.lock_token: Final = self.headers.get("Lock-Token", "").strip("<> ")
        self.names, self.is_dir = _split(http.raw_path)
        self.name: Final = tree_name(self.names, is_dir=self.is_dir)
        self.caller: Final = _caller(http, is_exposed=is_exposed)
        self.guard: Final = self._guard()
        self.is_answered = False

    def depth(self, *allowed: str) -> str:
        depth = self.headers.get("Depth", INFINITY).strip().lower()
        if depth not in allowed:
            raise InvalidArgument(f"the Depth of this {self.http.method} must be {' or '.join(allowed)}")
        return depth

    def mtime_ns(self) -> int | None:
        """Return the modification time that ownCloud's clients and rclone send, if any. Raises InvalidArgument."""
        if (text := self.headers.get(MTIME_HEADER)) is None:
            return None
        if (time_ns := parse_unix_time_ns(text)) is None:
            raise InvalidArgument(f"{MTIME_HEADER} must be a number of seconds since 1970")
        return time_ns

    def local_path(self, url: str) -> list[bytes] | None:
        """Return the components of a URL in a header, or None if it names another host. Proxies change the port."""
        names, _ = _split(url)
        host = "" if url.startswith("/") else urlsplit(url).netloc
        return names if not host or hostname(host) == hostname(self.headers.get("Host", "")) else None

    async def document(self) -> bytes:
        """Read an XML body, which may be empty."""
        if not self.http.body_exists:
            return b""
        data = bytearray()
        try:
            async with asyncio.timeout(self.timeout_s):
                async for piece in pieces(self.http, self.timeout_s):
                    data += piece
                    if len(data) > documents.BYTES_MAX:
                        raise Refusal(413, f"an XML body must not exceed {documents.BYTES_MAX} bytes")
        except TimeoutError:
            raise StalledBody(f"the request body did not arrive within {self.timeout_s:g} s") from None
        return bytes(data)

    def _guard(self) -> Guard:
        """Parse the conditional headers, and the `If` header (RFC 4918, 10.4.2)."""
        text, at = " ".join(self.headers.getall("If", ())), 0
        name: Name | None = self.name
        clauses: list[Clause] = []
        while at < len(text):
            if (match := _LIST.match(text, at)) is None or len(clauses) == _CLAUSES_MAX:
                raise InvalidArgument(f"the If header is malformed, or has more than {_CLAUSES_MAX} lists")
            if match["tag"]:
                name = None if (names := self.local_path(match["tag"])) is None else tree_name(names)
            found = _TERM.findall(match["terms"])
            clauses.append(Clause(name, tuple(Term(token or etag, bool(etag), bool(no)) for no, token, etag in found)))
            at = match.end()
        tokens = frozenset(term.value for clause in clauses for term in clause.terms if not term.is_etag)
        if self.lock_token:  # Office 2016 submits its lock in this header
            tokens |= {self.lock_token}
        return Guard(parse_conditions(self.headers), tuple(clauses), tokens)


def parse_unix_time_ns(text: str) -> int | None:
    """Parse seconds since 1970, which may have a fraction. Return None for any other text."""
    return clamped_time(int(Decimal(text) * 10**9)) if _UNIX_TIME.fullmatch(text) else None


def status_of(error: DfsError) -> int:
    """Return the status that WebDAV has for an error."""
    return _STATUSES.get(type(error), error.http_status)


def _split(url: str) -> tuple[list[bytes], bool]:
    """Return the components of a URL's path, and whether it ends in a slash. Raises InvalidArgument, NameTooLong."""
    try:
        path = url.partition("?")[0] if url.startswith("/") else urlsplit(url).path or "/"
    except ValueError:
        path = ""
    names, is_dir = split_path(path)
    if not url or not path.startswith("/") or "#" in url or b".." in names:
        raise InvalidArgument("a URL must have an absolute path, without '..' or a fragment")
    return names, is_dir


def _caller(http: web.Request, *, is_exposed: bool) -> Caller:
    """Return the client that the Authorization header names. If the password is a token, the name is ignored."""
    kind, _, value = http.headers.get("Authorization", "").partition(" ")
    name, secret = _basic(value) if kind.lower() == "basic" else ("", value.strip() if kind.lower() == "bearer" else "")
    if name and secret and not is_token(secret) and len(name) + len(secret) <= _CREDENTIALS_MAX:
        return Caller(
            token=secret, is_exposed=is_exposed, user=name, address=http.remote or "", fingerprint=fingerprint_of(http)
        )
    return Caller(token=secret if secret.isascii() else "", is_exposed=is_exposed, address=http.remote or "")


def _basic(value: str) -> tuple[str, str]:
    """Return the name and password of basic credentials (RFC 7617). Both are empty if they are malformed."""
    try:
        data = b64decode(value)
    except ValueError:
        return "", ""
    try:
        text = data.decode()
    except UnicodeDecodeError:  # some clients ignore the charset of the challenge
        text = data.decode("latin-1")
    name, _, password = text.partition(":")
    return name.rpartition("\\")[2], password  # Windows may put a domain before the name
