"""Distinguishes WebDAV clients that share an address, so that a stranger's guesses do not use up the owner's limit.

A fingerprint grants nothing but password attempts, and only after the right password has come with it.
"""

from __future__ import annotations

from collections.abc import Callable
from hashlib import blake2b
from typing import Final

from aiohttp import web

_COOKIE: Final = "dfs_webdav"
_COOKIE_AGE_S: Final = 400 * 86400


def fingerprint_of(http: web.Request) -> str:
    """Return a digest of the client's cookie or, without one, of its address, its program and what a proxy reports."""
    if cookie := http.cookies.get(_COOKIE):
        parts = [cookie]
    else:
        forwarded = (one for name in ("X-Forwarded-For", "Forwarded") for one in http.headers.getall(name, ()))
        parts = [http.remote or "", http.headers.get("User-Agent", ""), *forwarded]
    return blake2b(repr(parts).encode(), digest_size=16).hexdigest()


def offer_cookie(http: web.Request, challenge: web.Response, new_nonce: Callable[[], bytes]) -> None:
    """Add a random cookie to a 401 response, unless the client has one."""
    if not http.cookies.get(_COOKIE):
        challenge.set_cookie(_COOKIE, new_nonce().hex(), max_age=_COOKIE_AGE_S, httponly=True, samesite="Strict")
