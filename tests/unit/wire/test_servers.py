"""Who is believed to be a server of DFS by what it answers, in the headers as they come."""

from __future__ import annotations

import pytest
from multidict import CIMultiDict

from dfslib.wire.servers import wrong_server
from dfslib.wire.versions import Role


@pytest.mark.parametrize(
    ("status", "headers", "is_wrong"),
    [
        (200, {"X-DFS-Server": "datanode/0.2.0"}, False),
        (200, {"X-DFS-Server": "namenode/0.2.0"}, True),
        (200, {"Content-Type": "text/html", "ETag": '"5f3c-1a2b"'}, True),
        (404, {"Content-Type": "text/html"}, True),
        (404, {"Content-Type": "application/json"}, True),
        (502, {"Content-Type": "text/html"}, False),
    ],
)
def test_behind_a_proxy_only_a_server_that_names_its_role_is_believed(status, headers, is_wrong):
    assert bool(wrong_server(status, CIMultiDict(headers, Server="nginx"), Role.DATANODE)) == is_wrong
