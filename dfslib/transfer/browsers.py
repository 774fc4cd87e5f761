"""Protection against cross-site requests and DNS rebinding.

Any open page can make a browser send requests here, and an attacker can point their own domain at this server so that
their page counts as same-origin. So browsers may not make changes for other origins, and may use only known host names.
Other clients may use any host name when they connect from another machine.
"""

from __future__ import annotations

import ipaddress
import socket
from collections.abc import Callable, Iterable, Mapping
from functools import lru_cache
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

from aiohttp import web

from dfslib.errors import AccessDenied
from dfslib.transfer.cors import Origins
from dfslib.transfer.http_errors import Guard
from dfslib.wire import routes

_PRIVATE: Final = ("localhost", "local", "internal", "home.arpa")
"""Domain suffixes that nobody can register (RFC 6761, 6762, 8375; ICANN for `internal`)."""


class HostNames:
    """The host names by which browsers may reach this server.

    These are IP addresses, names without a dot, this machine's names, names in its local domains, and configured names.
    """

    def __init__(self, given: Iterable[str], learned: Callable[[], Iterable[str]] = tuple) -> None:
        """Allow the names in `given`, and the hosts of the URLs that `learned` returns at the time of a request."""
        hosts, domains = _of_machine()
        self._names: Final = {*hosts, *(name.lower() for name in given)}
        self._domains: Final = tuple(f".{domain}" for domain in (*_PRIVATE, *domains))
        self._learned: Final = learned
        self._is_fixed: Final = lru_cache(maxsize=1024)(self._find)

    def has(self, host: str) -> bool:
        """Return whether `host`, a Host header with an optional port, is allowed."""
        return self._is_fixed(host) or hostname(host) in {hostname(urlsplit(url).netloc) for url in self._learned()}

    def _find(self, host: str) -> bool:
        name = hostname(host)
        # Browsers and the system both treat a name that ends in a number, such as 127.1, as an address.
        is_address = ":" in name or name.rpartition(".")[2].isdigit()
        return "." not in name or is_address or name in self._names or name.endswith(self._domains)


def hostname(host: str) -> str:
    """Return the lower-case host name of a Host header, without the port, or "" if it has none."""
    try:
        return (urlsplit(f"//{host}").hostname or "").rstrip(".")
    except ValueError:
        return "."  # matches no allowed name


def guard(names: HostNames, origins: Origins) -> Guard:
    """Return a guard that raises AccessDenied for unknown host names and for changes from disallowed origins."""

    def guarded(request: web.Request) -> web.Response | None:
        headers = request.headers
        host = headers.get("Host", "")
        if not names.has(host) and (is_browser(headers) or is_on_loopback(request.transport)):
            raise AccessDenied(
                f"{host!r} is not a known name of this server, and is refused to prevent DNS rebinding. If the name "
                "is correct, add it to DFS_ALLOWED_HOSTS"
            )
        if (permission := origins.preflight(request)) is not None:
            return permission
        changes = request.method not in routes.SAFE_METHODS or request.path == routes.SESSION
        if changes and is_foreign(headers) and not origins.allow(request):
            raise AccessDenied("a page of another site may not make this request: its origin is not allowed")
        return None

    return guarded


def is_browser(headers: Mapping[str, str]) -> bool:
    """Return whether a request comes from a browser. Sec-Fetch-Site is sent only to HTTPS and to localhost."""
    return "Sec-Fetch-Site" in headers or "Origin" in headers or headers.get("User-Agent", "").startswith("Mozilla")


def is_foreign(headers: Mapping[str, str]) -> bool:
    """Return whether the browser's headers show that a page of another origin made the request."""
    site = headers.get("Sec-Fetch-Site")
    if site is not None:
        return site not in ("same-origin", "none")  # none: the user entered the address
    origin = headers.get("Origin")
    return origin is not None and origin.partition("://")[2].lower() != headers.get("Host", "").lower()


def forwarded(request: web.Request, what: str) -> str:
    """Return the `host` or `proto` that the client used according to the first proxy, or nothing.

    Any client can send these headers, so they may shape only the answer that it gets.
    """
    if value := request.headers.get(f"X-Forwarded-{what}"):
        return value.partition(",")[0].strip()
    return request.forwarded[0].get(what, "") if request.forwarded else ""


def is_https(request: web.Request) -> bool:
    """Return whether the client used HTTPS, to this server or to a proxy in front of it."""
    return request.secure or forwarded(request, "proto").lower() == "https"


def is_on_loopback(transport: Any) -> bool:
    """Return whether the connection was made to a loopback address."""
    address = transport.get_extra_info("sockname") if transport is not None else None
    if not isinstance(address, tuple):
        return False
    found = ipaddress.ip_address(address[0].partition("%")[0])
    return (getattr(found, "ipv4_mapped", None) or found).is_loopback


def _of_machine() -> tuple[set[str], set[str]]:
    """Return this machine's host names and DNS search domains, without a network lookup."""
    names = {socket.gethostname().lower()}
    domains: set[str] = set()
    for words in _lines(Path("/etc/hosts")):
        names.update(words[1:])
    for words in _lines(Path("/etc/resolv.conf")):
        if words[0] in ("search", "domain"):
            domains.update(word.strip(".") for word in words[1:])
    return names, domains - {""}


def _lines(path: Path) -> list[list[str]]:
    """Return the lower-case words of each line, without comments. An unreadable file counts as empty."""
    try:
        text = path.read_text(errors="replace")
    except OSError:
        return []
    return [words for line in text.lower().splitlines() if (words := line.partition("#")[0].split())]
