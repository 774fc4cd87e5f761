"""Who is believed to be a server of DFS by what it answers, in the headers as they come."""

from __future__ import annotations

import pytest
from multidict import CIMultiDict

from dfslib.wire.servers import wrong_server
from dfslib.wire.versions import Role


@pytest.mark.parametrize(
    ("status", "headers", "is_wrong"),
    [
        (206, {"Content-Type": "text/plain", "Content-Disposition": "inline; filename*=UTF-8''a.txt"}, False),
        (200, {"Content-Type": "text/html", "ETag": '"5f3c-1a2b"'}, True),
        (404, {"Content-Type": "text/html"}, True),
        (404, {"Content-Type": "application/json"}, False),
        (502, {"Content-Type": "text/html"}, False),
    ],
)
def test_a_release_that_does_not_say_who_it_is_is_known_behind_a_proxy(
    status: int, headers: dict[str, str], is_wrong: bool
) -> None:
    assert bool(wrong_server(status, CIMultiDict(headers, Server="nginx"), Role.DATANODE)) == is_wrong
