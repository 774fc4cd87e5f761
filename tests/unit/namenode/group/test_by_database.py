"""No part of the password in `DFS_LOG_URL` comes to where errors would show it."""

from __future__ import annotations

import string
from typing import Any
from urllib.parse import quote

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from psycopg.conninfo import conninfo_to_dict
from redis.asyncio.connection import parse_url

from dfslib.config import ConfigError, load
from dfslib.namenode.replication.group.by_database import _database_at, _hosts_in

MARK = "zqz"
PARTS = st.sampled_from([*string.punctuation, *" \t\n1ä\N{ACCOUNT OF}", "%00", "%ff"]) | st.sampled_from("/?#@:&=[]")
PASSWORDS = st.lists(PARTS | st.just(MARK), min_size=1, max_size=8).map("".join)
FORMS = [
    "redis://:{}@h:1/0",
    "rediss://u:{}@[::1]",
    "redis://h?password={}",
    "unix://:{}@/run/redis?db=1",
    "postgresql://u:{}@h/n",
    "postgres://u:{}@a:1,b:2/n?sslmode=require",
    "postgresql://h?password={}",
    "postgresql://u@h/n?password={}&sslmode=require",
]
MISTYPED = [
    "postgresql://u:{}@[::1]x/n",
    *(f"postgresql://h/n{option}={{}}" for option in (" password", "&password", "?Password", "?passwd")),
]


def understood(url: str) -> dict[str, Any]:
    """By a namenode and the database's package. Raises ConfigError."""
    _database_at(load({"DFS_LOG_URL": url}, "DFS_LOG_URL")["DFS_LOG_URL"])
    found = conninfo_to_dict(url) if url.startswith("postgres") else dict(parse_url(url))
    return {**found, "hosts": _hosts_in(url)}


@pytest.mark.slow
@pytest.mark.parametrize("form", [*FORMS, *MISTYPED])
@settings(max_examples=300, deadline=None)
@given(password=PASSWORDS)
@example(password=f"{MARK}?{MARK}@{MARK}")
@example(password=f"1?{MARK}=")
@example(password=f"[{MARK}]")
@example(password=f"{MARK}%{MARK}")
def test_a_bare_password_is_in_no_refusal_and_is_taken_for_nothing_else(form: str, password: str) -> None:
    try:
        shown = str({**understood(form.format(password)), "password": ""})
    except ConfigError as error:
        shown = str(error)
    assert MARK not in shown


@pytest.mark.parametrize("form", FORMS)
@settings(deadline=None)
@given(password=PASSWORDS.filter(lambda text: "%" not in text) | st.just("100%"))  # redis-py may decode a query twice
def test_an_escaped_password_arrives(form: str, password: str) -> None:
    assert understood(form.format(quote(password, safe="")))["password"] == password


@pytest.mark.parametrize("url", ["redis://:secret@h?foo=1", "postgresql://h/n?foo=1&password=secret"])
def test_what_is_wrong_beside_a_password_is_named(url: str) -> None:
    with pytest.raises(ConfigError, match="foo"):
        understood(url)


@pytest.mark.parametrize(
    ("url", "part", "value"),
    [
        ("redis://:p@ss 100%@h:1/0", "password", "p@ss 100%"),
        ("unix:///run/redis@dfs.sock", "path", "/run/redis@dfs.sock"),
        ("postgresql://h/n?user=u@server", "user", "u@server"),
    ],
)
def test_what_has_one_reading_needs_no_escape(url: str, part: str, value: str) -> None:
    assert understood(url)[part] == value
