"""What a path on a command line names: a file by its name, many by a pattern, nothing by one without a match."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.unit.cli.command import Run
from tests.unit.client.fake_cluster import FakeCluster


@pytest.fixture(autouse=True)
def _tree(cluster: FakeCluster) -> None:
    for path in ("/d", "/d/sub", "/d/sub/deep", "/e", "/s"):
        cluster.mkdir(path)
    for path in ("/d/a.csv", "/d/b.csv", "/d/.c.csv", "/d/a.txt", "/d/sub/d.csv", "/d/sub/deep/e.csv", "/e/f.csv"):
        cluster.put(path, path.encode())
    cluster.put("/s/*", b"")


@pytest.mark.parametrize(
    ("pattern", "found"),
    [
        ("/d/*.csv", ["/d/a.csv", "/d/b.csv"]),
        ("d/?.txt", ["d/a.txt"]),
        ("dfs:/d/[!a]*.csv", ["/d/b.csv"]),
        ("/d/[^a]*.csv", ["/d/b.csv"]),
        ("/*/*.csv", ["/d/a.csv", "/d/b.csv", "/e/f.csv"]),
        ("/d/**/*.csv", ["/d/a.csv", "/d/b.csv", "/d/sub/d.csv", "/d/sub/deep/e.csv"]),
        ("/d/.*.csv", ["/d/.c.csv"]),
        ("/s/\\*", ["/s/*"]),
        ("/d/sub/**", ["/d/sub/d.csv", "/d/sub/deep", "/d/sub/deep/e.csv"]),
    ],
)
def test_a_pattern_is_all_that_matches(run: Run, pattern: str, found: list[str]) -> None:
    assert run("ls", "-d", pattern).out.splitlines() == found
    assert [entry["path"] for entry in run("stat", "--json", pattern).json] == found


def test_only_the_directories_of_the_pattern_are_listed(run: Run, cluster: FakeCluster) -> None:
    cluster.namenode.seen.clear()
    assert run("cat", "/d/*.txt").raw == b"/d/a.txt"
    listed = [seen.target.partition("?")[0] for seen in cluster.namenode.seen if "limit=" in seen.target]
    assert listed == ["/fs/d/"]


def test_a_name_wins_over_its_meaning_as_a_pattern(run: Run, cluster: FakeCluster) -> None:
    for path in ("/d/*", "/n/[a]/x", "/n/a/x", "/m/**/x", "/m/a/x"):
        cluster.mkdir("/" + path.split("/")[1])
        cluster.mkdir(path.rpartition("/")[0])
        cluster.put(path, b"")
    assert run("rm", "/d/*", "/n/[a]/*", "/m/**/*").status == 0
    assert run("ls", "/d").out == ".c.csv\na.csv\na.txt\nb.csv\nsub\n"
    assert (b"n/[a]/x" in cluster.attrs, b"n/a/x" in cluster.attrs) == (False, True)
    assert (b"m/**/x" in cluster.attrs, b"m/a/x" in cluster.attrs) == (False, True)


@pytest.mark.parametrize(
    "arguments", [("rm", "/d/a.csv", "/d/*.xml"), ("mv", "/d/a.csv", "/d/*.xml", "/e"), ("cp", "/d/*.xml", "/e"),
                  ("get", "/d/a.csv", "/d/*.xml", "."), ("ln", "/d/*.xml", "/e/new")]
)  # fmt: skip
def test_no_match_changes_nothing(
    run: Run, cluster: FakeCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, arguments: tuple[str, ...]
) -> None:
    monkeypatch.chdir(tmp_path)
    before = dict(cluster.attrs)
    result = run(*arguments)
    assert (result.status, result.out, result.err) == (1, "", "dfs: /d/*.xml: no match\n")
    assert cluster.attrs == before
    assert not list(tmp_path.iterdir())


def test_no_match_is_like_a_missing_file(run: Run, cluster: FakeCluster) -> None:
    result = run("cat", "/d/*.xml", "/d/a.txt")
    assert (result.status, result.out, result.err) == (1, "/d/a.txt", "dfs: /d/*.xml: no match\n")
    assert run("rm", "-f", "/d/*.xml").status == 0
    assert run("touch", "/d/new?").status == 0


def test_a_directory_is_taken_once_with_what_is_in_it(run: Run, cluster: FakeCluster) -> None:
    cluster.mkdir("/to")
    result = run("cp", "-r", "/d/**", "/to")
    assert (result.status, result.err) == (0, "")
    assert sorted(name for name in cluster.attrs if name.startswith(b"to/")) == [
        b"to/a.csv", b"to/a.txt", b"to/b.csv", b"to/sub", b"to/sub/d.csv", b"to/sub/deep", b"to/sub/deep/e.csv",
    ]  # fmt: skip
    result = run("rm", "-r", "/d/**")
    assert (result.status, result.err) == (0, "")
    assert sorted(name for name in cluster.attrs if name.startswith(b"d")) == [b"d", b"d/.c.csv"]


@pytest.mark.parametrize("words", ["cp notes /d", "cp -r notes /d", "mv notes /d"])
def test_a_local_file_among_paths_of_dfs_is_explained(
    run: Run, cluster: FakeCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, words: str
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "notes").mkdir()
    result = run(*words.split())
    assert (result.status, result.err.count("\n"), "begin the other path with dfs:" in result.err) == (1, 1, True)


@pytest.mark.parametrize("words", ["rm *", "rm -rf *", "mv * /e", "rm d* /d/a.csv"])
def test_a_star_that_a_shell_passed_on_removes_nothing(run: Run, cluster: FakeCluster, words: str) -> None:
    """In an empty folder `dfs rm -r *` would empty DFS."""
    before = dict(cluster.attrs)
    result = run(*words.split())
    assert (result.status, result.err.count("\n"), "local files" in result.err) == (1, 1, True)
    assert cluster.attrs == before


def test_a_star_may_be_a_name(run: Run, cluster: FakeCluster) -> None:
    cluster.put("/*", b"")
    assert run("rm", "*").status == 0
    assert (b"*" in cluster.attrs, b"d" in cluster.attrs) == (False, True)


@pytest.mark.parametrize(
    "words", ["rm -f {}", "rm {}", "mv {} /e", "mv dfs:{} .", "find {} -delete", "chmod 600 {}", "xattr set {} a b"]
)
def test_brackets_alone_change_no_other_file(run, cluster, tmp_path, monkeypatch, words):
    monkeypatch.chdir(tmp_path)
    cluster.put("/scan1.csv", b"other")
    cluster.namenode.seen.clear()
    result = run(*words.format("/scan[1].csv").split())
    assert (result.status, "/scan1.csv was left alone" in result.err) == (1, True)
    assert {seen.method for seen in cluster.namenode.seen} <= {"GET", "HEAD"}


def test_a_name_with_brackets_can_be_created_and_removed_twice(run, cluster):
    assert run("touch", "/d/[a].csv").status == 0
    assert b"d/[a].csv" in cluster.attrs
    assert [run("rm", "-f", "/e/[a].csv").status, run("rm", "/d/[a-b].*").status] == [0, 0]
    assert run("ls", "/d").out == ".c.csv\n[a].csv\nsub\n"


@pytest.mark.parametrize("place", ["s3://bucket/x", " S3://bucket", "me:secret@nas:/x", "nas:backup", "nas:", "DFS:/x"])
@pytest.mark.parametrize("words", ["sync dfs:/d", "cp -r dfs:/d", "cp -r /d", "mv dfs:/d", "get -r /d", "backup"])
def test_a_remote_place_is_no_destination(run, cluster, tmp_path, monkeypatch, words, place):
    monkeypatch.chdir(tmp_path)
    result = run(*words.split(), place)
    assert (result.status, "write ./ before it" in result.err, "secret" in result.err) == (2, True, False)
    assert (list(tmp_path.iterdir()), cluster.namenode.seen) == ([], [])


@pytest.mark.parametrize("words", ["get /d/a.csv dfs:/e", "mkdir -p s3://bucket/x", "sync /d /e", "diff /d /e"])
def test_a_path_whose_side_is_unclear_is_refused(run, cluster, words):
    assert (run(*words.split()).status, cluster.namenode.seen) == (2, [])


@pytest.mark.parametrize("name", ["./nas:backup", "copy-2027-01-09T12:00", "notes: a"])
def test_a_local_name_may_have_a_colon(run, tmp_path, monkeypatch, name):
    monkeypatch.chdir(tmp_path)
    assert run("get", "/d/a.csv", name).status == 0
    assert (tmp_path / name).read_bytes() == b"/d/a.csv"


@pytest.mark.parametrize("words", ["cp /*/a.csv /s", "get /*/a.csv .", "put x/a.csv y/a.csv /s", "mv /*/a.csv /s"])
def test_one_source_does_not_overwrite_another(run, cluster, tmp_path, monkeypatch, words):
    monkeypatch.chdir(tmp_path)
    cluster.put("/e/a.csv", b"")
    result = run(*words.split())
    assert (result.status, "both" in result.err) == (1, True)
    assert (b"s/a.csv" in cluster.attrs, list(tmp_path.iterdir())) == (False, [])


@pytest.mark.parametrize(
    "words", ["token create --path /d --path /e", "s3 key create --groups 1 --groups=2", "--url a ls --url b"]
)
def test_a_repeated_option_is_refused(run, words):
    result = run(*words.split())
    assert (result.status, "is given twice" in result.err) == (2, True)
