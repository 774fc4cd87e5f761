"""Addresses of servers, as settings and datanodes name them: checked before anybody is sent there."""

from __future__ import annotations

import ipaddress
import re
from typing import Final
from urllib.parse import urlsplit

DEFAULT_PORT: Final = 8180
"""Of a namenode."""
URL_MAX: Final = 2048
"""Bytes: a host's name has 253 at most, and what a proxy puts before our paths is short."""
_HOST: Final = re.compile(r"[A-Za-z0-9_]([A-Za-z0-9_.-]{0,251}[A-Za-z0-9_.])?", re.ASCII)
"""RFC 1123, and the underscores of services' names in a swarm."""
_PLAIN: Final = re.compile(r"[!-~]+", re.ASCII)
_IPV6: Final = re.compile(r"\[?[0-9A-Fa-f.]*(:[0-9A-Fa-f.]*){2,}\]?", re.ASCII)
_PLACE: Final = re.compile(r"(\[[^]/]*\]|[^][:/]+):[0-9]+/*")

Place = tuple[str | None, int | None]
"""The host and the port that a request goes to."""


def place_of(url: str) -> Place:
    parts = urlsplit(url)
    return parts.hostname, parts.port or (443 if parts.scheme == "https" else 80)


def server_url(host: str, port: int | str, scheme: str = "http") -> str:
    """Of a host's name or address, with or without the brackets of IPv6 (RFC 3986, 3.2.2)."""
    return f"{scheme}://[{host}]:{port}/" if ":" in host and not host.startswith("[") else f"{scheme}://{host}:{port}/"


def with_scheme(url: str, scheme: str) -> str:
    """The same server, where `http` or `https` is not said but follows from its certificate."""
    return scheme + url[url.index(":") :]


def full_url(text: str) -> str:
    """A URL with its slash at the end, where `host:8180` is `http://host:8180/`. Does not check it."""
    return ("http://" if _PLACE.fullmatch(text) else "") + text.rstrip("/") + "/"


def full_urls(text: str, port: int = DEFAULT_PORT) -> tuple[str, ...]:
    """The same of one namenode or several, with commas between them. A host alone has `port`."""
    return tuple(_namenode_url(part.strip(), port) for part in text.split(","))


def _namenode_url(text: str, port: int) -> str:
    is_host = (_HOST.fullmatch(text) and not text.isdigit()) or _IPV6.fullmatch(text)
    return server_url(text, port) if is_host else full_url(text)


def check_url(url: str) -> None:
    """Raises ValueError, which says why, unless paths of ours can be put behind `url`: `http://host:8180/`."""
    if len(url) > URL_MAX or not _PLAIN.fullmatch(url):
        raise ValueError(f"must be a URL of at most {URL_MAX} characters, without spaces and control characters")
    try:
        parts = urlsplit(url)
        host, port = parts.hostname or "", parts.port
        is_host = _is_address(host) if "[" in parts.netloc else bool(_HOST.fullmatch(host))
    except ValueError:
        is_host, port = False, None
    if not is_host or port == 0 or parts.scheme not in ("http", "https"):
        raise ValueError("must be a URL such as http://host:8180/")
    if "@" in parts.netloc or "?" in url or "#" in url:
        raise ValueError("must be a URL without user, query and fragment")


def _is_address(host: str) -> bool:
    return isinstance(ipaddress.ip_address(host), ipaddress.IPv6Address)


def is_local_url(url: str) -> bool:
    """Whether a URL names this machine's loopback interface."""
    return is_loopback(urlsplit(url).hostname or "")


def is_loopback(host: str) -> bool:
    """Whether a host is `localhost` or a loopback address. Other names are not resolved, and count as public."""
    try:
        return ipaddress.ip_address(host.strip("[]")).is_loopback
    except ValueError:
        return host.lower() == "localhost"
