"""`dfs sync --snapshot` to a local disk and to another cluster."""

from __future__ import annotations

import errno
import os
import posixpath
import shutil
import stat
import subprocess
import tempfile
import uuid
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from random import Random
from urllib.parse import urlsplit

import pytest

from dfslib.client.namenode import HttpNameNode
from dfslib.client.transport import Transport
from dfslib.client.trees import backup_state, copier
from dfslib.client.trees.local_side import LocalSide
from dfslib.runtime import logins
from tests.cluster.clients.test_faithful_copies import as_root, change, entries, exfat, link_groups, rsync_differences
from tests.cluster.clients.test_two_trees import dfs, ok, run
from tests.cluster.harness.admin_token import make_admin
from tests.cluster.harness.exporter import Exporter
from tests.cluster.harness.plain_http import call
from tests.cluster.harness.real_cluster import ROOT, Cluster, wait_until
from tests.cluster.running.test_documents import blocks, environment
from tests.deadline import DEADLINE_S

__all__ = ["dfs", "exfat", "run"]

NAMES = ["a", "b", "c", "A", "new\nline", os.fsdecode(b"\xff")]
TIME_NS = 10**18


@pytest.fixture(scope="module")
def offsite(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    made = Cluster(tmp_path_factory.mktemp("offsite"), 1)
    try:
        made.start()
        yield made
    finally:
        made.stop()


def host_of(cluster):
    return urlsplit(cluster.url).netloc


def describe(top):
    """Everything that -a preserves."""
    found = {}
    for path in (top, *entries(top)):
        one = path.lstat()
        content = path.read_bytes() if stat.S_ISREG(one.st_mode) else path.readlink() if path.is_symlink() else None
        names = set(os.listxattr(path, follow_symlinks=False)) - {backup_state.XATTR}
        xattrs = {name: os.getxattr(path, name, follow_symlinks=False) for name in names}
        found[path.relative_to(top)] = (one.st_mode, one.st_uid, one.st_gid, one.st_mtime_ns, content, xattrs)
    return found, link_groups(top)


class Destination:
    """A backup of /team, on the local disk or in the cluster `remote`."""

    def __init__(self, run, dfs, folder, remote=None):
        self.run, self.dfs, self.folder, self.remote = run, dfs, folder, remote
        self.path = f"/{uuid.uuid4()}"
        self.word = str(folder) if remote is None else f"dfs://{urlsplit(remote.url).netloc}{self.path}"

    def sync(self, *options, source="dfs:/team"):
        return self.run("sync", "-a", "--snapshot", "--delete", "--json", *options, source, self.word)

    def updated(self, *options):
        """Back up, check the result against a fresh download, and return the summary."""
        result = self.sync(*options)
        assert result.status == 0, result.err
        expected, copy = self.folder.with_suffix(".expected"), self.folder
        shutil.rmtree(expected, ignore_errors=True)
        self.dfs.get("/team", expected, archive=True)
        if self.remote is not None:
            shutil.rmtree(copy, ignore_errors=True)
            self.remote.get(f"{self.path}/.snapshots/{result.json['saved_as']}", copy, archive=True)
        assert describe(copy) == describe(expected)
        return result.json

    def interrupt(self, after_entries):
        """Run a backup that Ctrl-C ends once it has copied this many entries, if there are as many."""
        copy_entry, left = copier._Copier._copy_entry, iter(range(after_entries))

        def interrupted(one, *arguments):
            if next(left, None) is None:
                one._carrier.settle()
                raise KeyboardInterrupt
            copy_entry(one, *arguments)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(copier._Copier, "_copy_entry", interrupted)
            return self.sync().status


@pytest.fixture
def disk(run, dfs, tmp_path):
    for path in ("/team/a", "/team/d/b", "/team/d/e/c"):
        write(dfs, path, path.encode())
    return Destination(run, dfs, tmp_path / "disk")


@pytest.fixture(params=["disk", "cluster"])
def backup(request, disk, run, dfs, tmp_path):
    if request.param == "disk":
        yield disk
        return
    with HttpNameNode(request.getfixturevalue("offsite").url) as remote:
        yield Destination(run, dfs, tmp_path / "remote", remote)


def write(dfs, path, data):
    """Write a file and give it a fixed time, so that versions of one size differ only in their content."""
    dfs.tee(path, data, parents=True)
    dfs.utime(path, ns=(TIME_NS, TIME_NS))


def own_snapshots(dfs):
    return [one for one in dfs.snapshots("/team") if one.name.startswith("sync-") and dfs.exists(view(one))]


def view(snapshot):
    return f"/team/.snapshots/{snapshot.name}"


def change_in_dfs(random, dfs):
    folders, files = [], []
    for folder, _, names in dfs.walk("/team"):
        folders.append(folder)
        files += [posixpath.join(folder, name) for name in names]
    path, file = posixpath.join(random.choice(folders), random.choice(NAMES)), random.choice(files or ["/none"])
    with suppress(OSError):  # many random operations are not possible
        match random.randrange(12):
            case 0 | 1:
                dfs.mkdir(path)
            case 2:
                dfs.rename(random.choice(folders[1:] or ["/none"]), random.choice([path, path, f"/{random.random()}"]))
            case 3:
                dfs.rename(file, path)
            case 4 | 5:
                dfs.ln(file, random.choice([path, path, path, f"/{random.random()}"]))
            case 6:
                dfs.rm(path, recursive=True)
            case 7:
                dfs.chmod(random.choice([file, *folders]), random.choice([0o700, 0o755, 0o775]))
            case 8:
                dfs.setxattr(random.choice([file, *folders]), "user.x", random.randbytes(2))
            case 9:
                write(dfs, file, random.randbytes(4))
            case _:
                write(dfs, path, random.randbytes(random.choice([4, 4, 4, 0, 200_000])))


@pytest.mark.parametrize("seed", range(int(os.environ.get("DFS_BACKUP_SEEDS", "2"))))
def test_random_changes_and_interruptions(backup, dfs, seed):
    random, comparisons = Random(seed), []
    for _ in range(12):
        for _ in range(random.choice([1, 3, 8, 20])):
            change_in_dfs(random, dfs)
        if random.random() < 0.2:
            backup.interrupt(random.randrange(4))
        else:
            comparisons.append(backup.updated("--force")["comparison"])
    assert "incremental" in comparisons
    assert "contents" not in comparisons


@pytest.mark.parametrize("seed", range(int(os.environ.get("DFS_BACKUP_SEEDS", "1"))))
def test_random_rollbacks_restores_and_purges(backup, dfs, seed):
    random, names = Random(seed), []
    for _ in range(10):
        names.append(dfs.create_snapshot("/team", uuid.uuid4().hex).name)
        for _ in range(random.choice([1, 3, 10])):
            change_in_dfs(random, dfs)
        files = [posixpath.join(folder, name) for folder, _, found in dfs.walk("/team") for name in found]
        match random.randrange(4):
            case 0:
                dfs.rollback("/team", random.choice(names))
            case 1:
                dfs.undelete("/team", snapshot=random.choice(names), force=True)
            case 2 if files:
                path = random.choice(files)
                size = dfs.stat(path).size
                dfs.rm(path)
                write(dfs, path, random.randbytes(size))
                dfs.purge(random.choice([path, "/team"]))
        backup.updated("--force")


@as_root
def test_every_kind_of_file_reaches_another_cluster(run, offsite, tmp_path):
    random, there = Random(1), f"dfs://{host_of(offsite)}/kinds"
    (first := tmp_path / "first").mkdir()
    for options in ([], ["--snapshot"], ["--snapshot"]):
        for _ in range(50):
            change(random, first)
        ok(run("sync", "-a", "--delete", "first", "dfs:/team"))
        assert run("sync", "-a", "--delete", *options, "dfs:/team", there).status == 0
        ok(run("sync", "-a", "--delete", there, "last"))
        assert rsync_differences(first, tmp_path / "last") == []
        assert link_groups(tmp_path / "last") == link_groups(first)
        for path in entries(first):
            assert (tmp_path / "last" / path.relative_to(first)).lstat().st_blocks <= path.lstat().st_blocks + 16


def test_an_incremental_run_lists_nothing_that_is_unchanged(backup, dfs, monkeypatch):
    for number in range(40):
        write(dfs, f"/team/many/{number}/file", b"x")
    backup.updated()
    write(dfs, "/team/many/7/file", b"y")
    dfs.rm("/team/a")
    listed, entries_of, send = [], LocalSide.entries, Transport.send
    monkeypatch.setattr(LocalSide, "entries", lambda side, path: listed.append(path) or entries_of(side, path))
    monkeypatch.setattr(Transport, "send", lambda self, request: listed.append(request.target) or send(self, request))
    result = backup.sync().json
    assert (result["comparison"], result["files"], result["deleted"]) == ("incremental", 1, 1)
    assert [
        one
        for one in listed
        if not one.startswith("/") or ("/tree/" in one and "?below" in one and "limit=" not in one)
    ] == []
    assert len(own_snapshots(dfs)) == 1


def test_many_changes_take_few_requests(backup, dfs, monkeypatch):
    paths = [f"/team/many/{number}/file" for number in range(20)] + [
        f"/team/flat/{number:0200}" for number in range(20)
    ]
    for path in paths:
        write(dfs, path, b"x")
    backup.updated()
    for path in paths[2:-2]:
        write(dfs, path, b"longer")
    dfs.rm(paths[-1])
    sent, send = [], Transport.send
    with monkeypatch.context() as patch:
        patch.setattr(Transport, "send", lambda self, request: sent.append(request) or send(self, request))
        assert backup.sync().json["files"] == 36
    assert sum(one.method == "GET" and one.target.startswith("/tree/") for one in sent) <= 12
    assert backup.updated()["files"] == 0


@pytest.mark.parametrize("only", ["../x", "d/../a", "/a", "a//", ".snapshots", "a&below=d"])
def test_lookups_stay_below_their_directory(disk, cluster, only):
    assert call(cluster.url, "GET", f"/tree/team?only={only}").status == 400


def test_attributes_and_renamed_directories_need_no_copy(backup, dfs):
    dfs.ln("/team/a", "/team/d/link")
    backup.updated()
    dfs.rename("/team/d", "/team/moved")
    write(dfs, "/team/moved/b", b"/team/d/X")
    dfs.chmod("/team/moved/e/c", 0o600)
    result = backup.updated()
    assert (result["comparison"], result["files"]) == ("incremental", 1)


def test_a_link_in_a_directory_that_moves_in_is_kept(backup, dfs):
    dfs.mkdir("/outside")
    dfs.ln("/team/a", "/outside/link")
    backup.updated()
    dfs.rename("/outside", "/team/inside")
    backup.updated()


def test_a_change_that_is_undone_after_an_interrupted_run(backup, dfs):
    backup.updated()
    dfs.rename("/team/d", "/away")
    write(dfs, "/team/d/b", b"same size")
    write(dfs, "/team/z", b"never copied")
    assert backup.interrupt(1) == 130
    dfs.rm("/team/d", recursive=True)
    dfs.rename("/away", "/team/d")
    assert backup.updated()["comparison"] == "full"
    assert len(own_snapshots(dfs)) == 1


def test_an_interrupted_first_run_is_resumed(backup):
    assert backup.interrupt(2) == 130
    result = backup.updated()
    assert (result["comparison"], result["files"], result["skipped"]) == ("full", 1, 2)


def test_a_killed_run_is_followed_by_one_with_a_newer_snapshot(backup, dfs, cluster):
    backup.updated()
    write(dfs, "/team/a", b"changed")
    write(dfs, "/team/d/e/large", os.urandom(6 << 20))
    command = [ROOT / "dfs.py", "sync", "-a", "--snapshot", "--delete", "--bwlimit", "64K", "dfs:/team", backup.word]
    read = (backup.folder / "a").read_bytes if backup.remote is None else lambda: backup.remote.cat(f"{backup.path}/a")
    with subprocess.Popen(command, env=environment(cluster.url)) as process:
        try:
            wait_until(lambda: read() == b"changed", "the first file is copied")
        finally:
            process.kill()
    write(dfs, "/team/a", b"/team/a")
    dfs.rm("/team/d/e", recursive=True)
    assert backup.updated()["comparison"] == "full"


@as_root
def test_an_ordinary_user_and_read_only_directories(disk, run, dfs):
    disk.updated()  # imports what is needed, which the user may be unable to read
    for path in ("/team", "/team/d"):
        dfs.chmod(path, 0o555)
    with tempfile.TemporaryDirectory() as folder:
        os.chown(folder, 65534, -1)
        for old, new, comparison in (("e", "f", "full"), ("f", "g", "incremental"), ("g", "h", "incremental")):
            dfs.rename(f"/team/d/{old}", f"/team/d/{new}")
            write(dfs, "/team/a", new.encode())
            os.seteuid(65534)
            try:
                result = run(
                    "--url", dfs.url, "sync", "-a", "--snapshot", "--delete", "--json", "dfs:/team", f"{folder}/x"
                )
            finally:
                os.seteuid(0)
            top = Path(folder, "x")
            assert (result.status, result.json["comparison"]) == (0, comparison), result.err
            assert [str(path.relative_to(top)) for path in entries(top)] == ["a", "d", "d/b", f"d/{new}", f"d/{new}/c"]
            assert ((top / "a").read_text(), stat.S_IMODE(top.stat().st_mode)) == (new, 0o555)


def test_a_disk_that_ignores_case(run, dfs, exfat):
    command = ("sync", "--snapshot", "--delete", "dfs:/team", "usb/copy")
    write(dfs, "/team/d/name", b"first")
    ok(run(*command))
    dfs.rename("/team/d/name", "/team/d/NAME")
    assert run(*command).status == 0
    write(dfs, "/team/d/name", b"second")
    assert "as one file" in run(*command).err
    assert [(path.name, path.read_bytes()) for path in entries(exfat / "copy/d")] == [("NAME", b"first")]


def test_a_killed_download_does_not_keep_its_directory(disk, dfs):
    disk.updated()
    (disk.folder / "d/e/.big.dfs-part").write_text("partial")
    dfs.rm("/team/d", recursive=True)
    disk.updated()


@pytest.mark.parametrize("comparison", ["incremental", "full"])
def test_the_files_of_killed_downloads_are_deleted(disk, dfs, comparison):
    disk.updated()
    for name in ("d/e/.c.dfs-part", "d/e/.c.dfs-etag", "d/.b.dfs-part"):
        (disk.folder / name).write_text("partial")
    dfs.rm("/team/d/e/c")
    write(dfs, "/team/d/b", b"changed")
    if comparison == "full":
        ok(disk.run("sync", "-a", "--delete", "dfs:/team", disk.word))
    else:
        assert disk.updated()["comparison"] == comparison
    assert list(disk.folder.rglob(".*.dfs-*")) == []


def test_files_that_are_named_like_unfinished_downloads_are_backed_up_and_restored(disk, dfs):
    files = {".a.dfs-part": b"part", ".a.dfs-etag": b"etag", ".alone.dfs-part": b"alone"}
    for name, data in files.items():
        write(dfs, f"/team/{name}", data)
    disk.updated()
    write(dfs, "/team/a", b"changed")
    disk.updated()
    ok(disk.run("sync", "-a", disk.word, "dfs:/restored"))
    assert {name: dfs.cat(f"/restored/{name}") for name in (*files, "a")} == files | {"a": b"changed"}


@pytest.mark.parametrize("loss", ["expired", "replaced", "purged"])
def test_a_base_that_is_lost_or_changed(backup, dfs, loss):
    name = backup.updated()["snapshot"]
    if loss == "expired":
        dfs.delete_snapshot("/team", name)
    elif loss == "replaced":
        dfs.rename("/team", "/old")
    else:
        dfs.rm("/team/d/b")
        dfs.purge("/team/d/b")
    write(dfs, "/team/a", b"changed")
    assert backup.updated()["comparison"] == ("full" if loss == "purged" else "contents")
    assert backup.updated()["comparison"] == "incremental"


def test_another_cluster_with_the_same_ids_is_not_the_base(run, make_cluster, tmp_path):
    for content in (b"one", b"two"):
        with HttpNameNode(make_cluster(1).url) as source:
            write(source, "/team/a", content)
            source.create_snapshot("/team", "v1")
            result = run("--url", source.url, "sync", "-a", "--snapshot", "dfs:/team/.snapshots/v1", "disk")
        assert (result.status, (tmp_path / "disk/a").read_bytes()) == (0, content)


def test_a_file_that_was_excluded_while_it_changed(disk, dfs):
    disk.updated()
    write(dfs, "/team/a", b"changed")
    for _ in range(2):
        assert disk.sync("--exclude", "a").status == 0
    assert (disk.folder / "a").read_bytes() == b"/team/a"
    disk.updated()


def test_delete_catches_up_with_earlier_runs(disk, run, dfs):
    disk.updated()
    dfs.rm("/team/d/b")
    assert run("sync", "-a", "--snapshot", "dfs:/team", disk.word).status == 0
    assert (disk.folder / "d/b").exists()
    assert disk.updated()["deleted"] == 1


def test_an_emptied_source_is_refused(backup, dfs):
    backup.updated()
    dfs.rm("/team/a")
    dfs.rm("/team/d", recursive=True)
    assert "is empty" in backup.sync().err
    assert backup.updated("--force")["deleted"] == 5


def test_changes_at_the_destination_are_repaired(backup, run, dfs):
    backup.updated()
    if backup.remote is None:
        shutil.rmtree(backup.folder / "d")
        assert backup.updated()["comparison"] == "full"
        write(dfs, "/team/d/brief", b"only a plain sync sees this")
        ok(run("sync", "-a", "dfs:/team", backup.word))
        dfs.rm("/team/d/brief")
        assert backup.updated()["comparison"] == "full"
        (backup.folder / "d/e/c").write_text("x")
        assert backup.updated("--checksum")["files"] == 1
    else:
        write(backup.remote, f"{backup.path}/d/e/c", b"/team/d/e/X")
        write(backup.remote, f"{backup.path}/d/extra/file", b"")
        assert backup.updated()["comparison"] == "incremental"
        backup.remote.rm(f"{backup.path}/d/b")
        backup.remote.purge(f"{backup.path}/d/b")
        assert backup.updated()["comparison"] == "full"


def test_two_backups_of_one_source(disk, run, dfs, tmp_path):
    other = Destination(run, dfs, tmp_path / "other")
    for number, one in enumerate([disk, other, disk, disk, other]):
        write(dfs, "/team/a", b"%d" % number)
        assert one.updated()["comparison"] == ("full" if number < 2 else "incremental")
    assert len(own_snapshots(dfs)) == 2


def test_overlapping_runs(backup, dfs, monkeypatch):
    backup.updated()
    overlapping, copy = [], copier._Tops.copy

    def copy_while_another_runs(*arguments):
        monkeypatch.setattr(copier._Tops, "copy", copy)
        overlapping.append(backup.sync())
        copy(*arguments)

    monkeypatch.setattr(copier._Tops, "copy", copy_while_another_runs)
    backup.updated()
    assert "another sync is writing" in overlapping.pop().err
    monkeypatch.setattr(backup_state, "fcntl", None)  # as between two machines
    monkeypatch.setattr(copier._Tops, "copy", copy_while_another_runs)
    assert "another sync has written" in backup.sync().err
    assert backup.updated()["comparison"] == "contents"


def test_a_dry_run_changes_nothing(disk, dfs):
    assert len(disk.sync("-n").json["changes"]) == 6
    assert not disk.folder.exists()
    disk.updated()
    before, snapshots = describe(disk.folder), own_snapshots(dfs)
    dfs.append("/team/a", b"changed")
    assert disk.sync("-n").json["changes"] == [{"change": "copy", "path": "a"}]
    assert (describe(disk.folder), own_snapshots(dfs)) == (before, snapshots)


def test_a_disk_without_extended_attributes(disk, dfs, monkeypatch):
    def unsupported(*_, **__):
        raise OSError(errno.ENOTSUP, os.strerror(errno.ENOTSUP))

    for name in ("getxattr", "setxattr", "listxattr", "removexattr"):
        monkeypatch.setattr(os, name, unsupported)
    for content, comparison in ((b"1", "full"), (b"2", "incremental"), (b"3", "incremental")):
        write(dfs, "/team/a", content)
        assert disk.sync().json["comparison"] == comparison
        assert (disk.folder / "a").read_bytes() == content
    assert sorted(path.name for path in disk.folder.iterdir()) == [backup_state.FILE, "a", "d"]


def test_tokens(run, make_cluster, monkeypatch, tmp_path):
    home, away = make_cluster(1), make_cluster(1)
    command = ("--url", home.url, "sync", "-a", "--snapshot", "--json", "dfs:/team", f"dfs://{host_of(away)}/team")
    with (
        HttpNameNode(home.url, token=make_admin(home)) as source,
        HttpNameNode(away.url, token=make_admin(away)) as copy,
    ):
        write(source, "/team/d/a", b"1")
        monkeypatch.setenv("DFS_TOKEN", copy.create_token("/team", "rw").token)
        assert "dfs login" in run("sync", "-a", f"dfs://{host_of(away)}/team", "disk").err  # DFS_TOKEN was not sent
        logins.store([away.url], logins.Login(os.environ["DFS_TOKEN"], is_admin=False))

        monkeypatch.setenv("DFS_TOKEN", source.create_token("/team", "ro").token)
        for automatic in source.snapshots():
            source.delete_snapshot(automatic.path, automatic.name)
        assert "use an --rw token" in run(*command).err
        source.create_snapshot("/", "nightly")
        result = run(*command)
        assert (result.json["snapshot"], "copying nightly" in result.err) == ("nightly", True)

        monkeypatch.setenv("DFS_TOKEN", source.create_token("/team", "rw").token)
        for content in (b"2", b"3"):
            write(source, "/team/d/a", content)
            result = run(*command, "--ttl", "2d")
            assert (result.status, result.json["comparison"]) == (0, "incremental")
            assert copy.cat("/team/d/a") == content
        assert [round((one.expires_ns - one.created_ns) / 86400e9) for one in own_snapshots(source)] == [2, 2]
        assert source.exists("/team/.snapshots/nightly")


def test_a_better_token_at_the_destination_restores_the_owners(disk, run, dfs, make_cluster):
    away = make_cluster(1)
    admin = make_admin(away)
    dfs.chown("/team/d/b", 7, 8)
    with HttpNameNode(away.url, token=admin) as copy:
        copy.mkdir("/copy")
        copy.chown("/copy", 1000, 1000)
        for token, uid in ((copy.create_token("/copy", "rw", uid=1000).token, 1000), (admin, 7)):
            logins.store([away.url], logins.Login(token, is_admin=False))
            assert run("sync", "-a", "--snapshot", "dfs:/team", f"dfs://{host_of(away)}/copy").status == 0
            assert copy.stat("/copy/d/b").uid == uid


def test_changes_in_a_directory_that_was_unreadable_for_a_while(run, make_cluster, monkeypatch, tmp_path):
    home = make_cluster(1)
    with HttpNameNode(home.url, token=make_admin(home)) as source:
        write(source, "/team/d/a", b"1")
        source.chown("/team", 1000, 1000)
        monkeypatch.setenv("DFS_TOKEN", source.create_token("/team", "rw", uid=1000).token)
        for mode, content, status in ((0o755, b"1", 0), (0o700, b"2", 1), (0o755, None, 0)):
            source.chmod("/team/d", mode)
            if content:
                write(source, "/team/d/a", content)
            assert run("--url", home.url, "sync", "-a", "--snapshot", "dfs:/team", "disk").status == status
    assert (tmp_path / "disk/d/a").read_bytes() == b"2"


def test_exports_are_named_and_left_empty(run, make_cluster, tmp_path):
    home = make_cluster(1)
    ok(run("--url", home.url, "mkdir", "/team"))
    exporter = Exporter(home, "/team/laptop")
    (exporter.root / "file").touch()
    exporter.start()
    try:
        for command in ("snapshot create /team v1", "sync -a --snapshot dfs:/team disk"):
            result = run("--url", home.url, "-q", *command.split())
            assert (result.status, result.err) == (0, "dfs: exports are not included: /team/laptop\n")
    finally:
        exporter.stop()
    assert entries(tmp_path / "disk") == [tmp_path / "disk/laptop"]


@pytest.mark.parametrize("words", ["cp -r dfs:/team", "mv dfs:/team", "mkdir -p", "undelete /team/a --at now --to"])
def test_other_commands_refuse_a_path_in_another_cluster(disk, run, dfs, offsite, words):
    result = run(*words.split(), f"dfs://{host_of(offsite)}/copy")
    assert (result.status, "--url" in result.err) == (2, True)
    assert [entry.name for entry in dfs.ls("/")] == ["team"]


def test_bad_arguments(disk, run, cluster, tmp_path):
    for arguments, status, text in (
        (["--snapshot", str(tmp_path), "dfs:/x"], 2, "needs a source in DFS"),
        (["--snapshot", "dfs:/team/a", "x"], 1, "only a directory"),
        (["--keep", "1d", "dfs:/team", "x"], 2, "require --snapshot"),
        (["--snapshot", "/team", str(tmp_path / "x")], 2, "begin it with dfs:"),
        (["--snapshot", "--keep", "1d", "dfs:/team", "x"], 2, "needs a destination in DFS"),
        (["--snapshot", "--keep", "6M", "dfs:/team", "dfs:/x"], 2, "is ambiguous"),
        (["dfs:/team", "dfs:///x"], 2, "needs a host"),
        (["dfs:/team", "dfs://user:secret@127.0.0.1/x"], 2, "invalid dfs://"),
        (["dfs:/team", f"dfs://localhost:{cluster.namenode.port}/team/d"], 1, "inside the other"),
    ):
        result = run("sync", *arguments)
        assert (result.status, text in result.err, "secret" in result.err) == (status, True, False), result.err
    assert not (tmp_path / "x").exists()


@as_root
def test_the_whole_cluster_burns(make_cluster, tmp_path):
    """The commands of docs/backup.md, on clusters that need tokens."""
    document = ROOT / "docs" / "backup.md"
    burned, offsite, new = (make_cluster(1) for _ in range(3))
    tokens = {cluster: make_admin(cluster) for cluster in (burned, offsite, new)}

    def follow(marker, cluster):
        (text,) = [text for text in blocks(document, "console") if marker in text]
        text = text.replace("$ ", "").replace("/mnt/backup", f"{tmp_path}/backup").replace("SNAPSHOT", saved)
        text = text.replace("dfs login offsite", f"dfs login offsite --code {tokens[offsite]}")
        logins.store([cluster.url], logins.Login(tokens[cluster], is_admin=True))
        text = f'dfs() {{ "{ROOT}/dfs.py" "$@"; }}\n' + text.replace("offsite", host_of(offsite))
        env = environment(cluster.url)
        done = subprocess.run(["bash", "-eu", "-c", text], env=env, capture_output=True, timeout=DEADLINE_S)
        assert done.returncode == 0, done.stderr

    random, saved = Random(3), ""
    (first := tmp_path / "first").mkdir()
    for _ in range(60):
        change(random, first)
    with HttpNameNode(burned.url, token=tokens[burned]) as source:
        source.put(first, "/team", archive=True)
        source.set_quota("/team", 1 << 30)
    follow("# to a local disk", burned)
    follow("config export", burned)
    burned.stop()
    shutil.rmtree(burned.folder)
    with HttpNameNode(offsite.url, token=tokens[offsite]) as copy:
        saved = [one.name for one in copy.snapshots("/home-site") if one.name.startswith("sync-")][-1]
        copy.rm("/home-site/team", recursive=True)  # as if a later run had been cut short
    for number, marker in enumerate(("# from the disk", "# from the other cluster")):
        for step in ("--stage before", marker, "# after the files"):
            follow(step, new)
        with HttpNameNode(new.url, token=tokens[burned]) as restored:
            assert restored.project_of("/team").max_bytes == 1 << 30
            restored.get("/team", Path(tmp_path, str(number)), archive=True)
            assert restored.fsck().healthy
            for entry in restored.ls():
                restored.rm(entry, recursive=True)
        assert describe(tmp_path / str(number)) == describe(first)
