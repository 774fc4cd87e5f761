"""Paths in another cluster: `dfs://HOST/PATH`, where HOST is a profile, a host or HOST:PORT."""

from __future__ import annotations

import os

from dfslib.cli.invocation import Invocation, UsageError
from dfslib.cli.paths import CLUSTER_SCHEME, SCHEME


def split_cluster(invocation: Invocation, word: str) -> tuple[Invocation, str]:
    """Return the context of the cluster that a path argument names, and the argument without its host.

    Another cluster gets only the token stored for it, never DFS_TOKEN. Raises UsageError for an invalid host.
    """
    if not word.startswith(CLUSTER_SCHEME):
        return invocation, word
    from dfslib.config import ConfigError  # imported late to keep --help fast
    from dfslib.runtime.shown_token import stored_token
    from dfslib.server_urls import full_urls

    host, slash, path = word.removeprefix(CLUSTER_SCHEME).partition("/")
    path = path.lstrip("/")
    try:
        if not host or not slash:
            raise ValueError("it needs a host and a path")
        urls = _urls_of(host)
    except (ValueError, ConfigError) as error:
        raise UsageError(f"invalid dfs://HOST/PATH: {error}") from None  # do not echo it: it may contain a token
    if set(urls) == set(full_urls(invocation.url)):
        return invocation, f"{SCHEME}/{path}"
    return invocation.at(",".join(urls), stored_token(urls)), f"{SCHEME}/{path}"


def _urls_of(host: str) -> tuple[str, ...]:
    """Return a profile's URLs or a host's. A host is reached over HTTPS if a login is stored for that."""
    from dfslib.cli import profiles
    from dfslib.runtime import logins
    from dfslib.server_urls import check_url, full_urls, with_scheme

    if (url := profiles.read(profiles.profiles_path(os.environ)).urls.get(host)) is not None:
        return full_urls(url)
    plain = full_urls(host)
    for url in plain:
        check_url(url)
    secure = tuple(with_scheme(url, "https") for url in plain)
    for urls in (secure, tuple(f"https://{part}/" for part in host.split(","))):
        if all(logins.find(url) for url in urls):
            return urls
    return plain
