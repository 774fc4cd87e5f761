"""What is wrong with the URL of a Redis is said before anything is asked of it."""

from __future__ import annotations

import pytest

from dfslib.namenode.replication.database.redis import RedisDatabase


def test_an_unknown_option_is_refused() -> None:
    with pytest.raises(ValueError, match="foo"):
        RedisDatabase("redis://localhost:1/0?foo=1")


@pytest.mark.parametrize("path", ["/dfs", "/-1", "/1/2"])
def test_a_database_without_a_number_is_refused(path: str) -> None:
    with pytest.raises(ValueError, match="must be a database number"):
        RedisDatabase(f"redis://localhost:1{path}")


@pytest.mark.parametrize("url", ["redis://localhost", "redis://localhost/", "rediss://localhost/12", "unix:///run/r"])
def test_a_database_need_not_be_named(url: str) -> None:
    RedisDatabase(url)
