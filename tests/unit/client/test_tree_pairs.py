"""Which files a selection takes, and that no name leads out of a tree."""

from __future__ import annotations

import errno
from pathlib import Path

import pytest

from dfslib.client.namenode import HttpNameNode
from dfslib.client.trees.comparing import Options, compare
from dfslib.client.trees.local_side import LocalSide
from dfslib.client.trees.remote_side import RemoteSide
from dfslib.client.trees.selection import Rule, Selection
from tests.unit.client.fake_cluster import FakeCluster
from tests.unit.client.fake_server import Reply

PATHS = ["a.o", "build/x", "build/y.o", "docs/a.md", "docs/build/z", "docs/deep/b.md", "src/a.c", "src/[x]"]


@pytest.mark.parametrize(
    ("options", "taken"),
    [
        ("", PATHS),
        ("-*.o", ["build/x", "docs/a.md", "docs/build/z", "docs/deep/b.md", "src/a.c", "src/[x]"]),
        ("-build", ["a.o", "docs/a.md", "docs/deep/b.md", "src/a.c", "src/[x]"]),
        ("-/build", ["a.o", "docs/a.md", "docs/build/z", "docs/deep/b.md", "src/a.c", "src/[x]"]),
        ("-a.?/", PATHS),
        ("-docs/** -[!a]*", ["a.o"]),
        ("+*.md", ["docs/a.md", "docs/deep/b.md"]),
        ("+docs/*.md", ["docs/a.md"]),
        ("+docs/**/b.md +src/", ["docs/deep/b.md", "src/a.c", "src/[x]"]),
        ("+y.o -*.o -docs -src", ["build/x", "build/y.o"]),
        ("-build +*.o", ["a.o"]),
        ("+[[]x]", ["src/[x]"]),
        ("+src/[a-c].[^x]", ["src/a.c"]),
    ],
)
def test_the_first_rule_that_matches_decides(options: str, taken: list[str]) -> None:
    selection = Selection([Rule(word[1:], word[0] == "+") for word in options.split()])
    assert [path for path in PATHS if selection.takes(path, is_directory=False)] == taken
    for path in taken:
        folder = path.rpartition("/")[0]
        assert not folder or selection.enters(folder)


def test_a_name_from_a_server_never_leads_out_of_the_top(cluster: FakeCluster, tmp_path: Path) -> None:
    cluster.mkdir("/d")
    cluster.put("/d/file", b"content")

    def lie(reply: Reply) -> Reply:
        return Reply(reply.status, reply.body.replace(b'"file"', b'"../file"'), reply.headers)

    cluster.faults["namenode", "GET"] = [lie]
    errors: list[OSError] = []
    with HttpNameNode(cluster.namenode.url) as namenode:
        outcome = compare(
            RemoteSide(namenode.transport, "/d"), LocalSide(str(tmp_path)), Options(on_error=errors.append)
        )
    assert ([error.errno for error in errors], outcome.differences) == ([errno.EINVAL], [])
