"""Which files a selection takes, and that no name leads out of a tree."""

from __future__ import annotations

import errno
import unicodedata
from pathlib import Path

import pytest

from dfslib.client.namenode import HttpNameNode
from dfslib.client.transfers import TransferOptions
from dfslib.client.trees.comparing import Options, compare
from dfslib.client.trees.copier import Mirroring, copy_trees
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


class Normalising(LocalSide):
    """Like HFS+, which stores names decomposed."""

    def place(self, path):
        return super().place(unicodedata.normalize("NFD", path))


def test_names_that_differ_in_normalisation_are_one_file(cluster: FakeCluster, dfs: HttpNameNode, tmp_path: Path):
    composed, decomposed = "caf\u00e9", "cafe\u0301"
    cluster.mkdir("/d")
    cluster.put(f"/d/{composed}", b"composed", mtime_ns=1)
    errors: list[OSError] = []

    def sync():
        sides = RemoteSide(dfs.transport, "/d"), Normalising(str(tmp_path))
        summary = copy_trees([sides], TransferOptions(skip_equal=True, on_error=errors.append), Mirroring(delete=True))
        return summary.skipped, summary.deleted, [path.read_text() for path in tmp_path.iterdir()]

    assert [sync(), sync(), errors] == [(0, 0, ["composed"]), (1, 0, ["composed"]), []]
    cluster.put(f"/d/{decomposed}", b"decomposed", mtime_ns=2)
    assert sync() == (0, 0, ["decomposed"])
    assert [(error.errno, error.filename) for error in errors] == [(errno.EEXIST, f"/d/{composed}")]
