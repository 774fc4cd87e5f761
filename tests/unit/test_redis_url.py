"""What is wrong with the URL of a Redis is said before anything is asked of it."""

from __future__ import annotations

import pytest

from dfslib.namenode.group.redis_log import RedisDatabase


def test_an_unknown_option_is_refused() -> None:
    with pytest.raises(ValueError, match="foo"):
        RedisDatabase("redis://localhost:1/0?foo=1")
