"""Folders of other machines in a mount: programs see them, and their owner's own programs change them meanwhile."""

from __future__ import annotations

import errno
import os
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from dfslib.client.namenode import HttpNameNode
from dfslib.wire.exports import WATCHED_S
from tests.children import peak_rss
from tests.cluster.harness.admin_token import administering
from tests.cluster.harness.exporter import Exporter
from tests.cluster.harness.gate import Gate
from tests.cluster.harness.real_cluster import ROOT, Cluster, MakeCluster, free_ports, wait_until
from tests.mount.real_mount import MakeMount, Mount, attempt, run, run_python

LONG = bytes(range(256)) * (9 << 12)


@pytest.fixture(scope="module")
def exporter(cluster: Cluster) -> Iterator[Exporter]:
    made = Exporter(cluster, "/machines/alice/photos:rw")
    made.start()
    yield made
    made.stop()


@pytest.fixture
def here(exporter: Exporter, mount: Mount) -> Path:
    return mount.path / "machines/alice/photos"


def test_what_is_on_the_other_disk_is_there(exporter: Exporter, here: Path, tmp_path: Path) -> None:
    root = exporter.root / "first"
    (root / "a/b").mkdir(parents=True)
    (root / "a/b/long").write_bytes(LONG)
    (root / "empty").touch()
    (root / "link").symlink_to("a/b/long")
    os.link(root / "empty", root / "again")
    with (root / "holes").open("wb") as file:
        file.seek(5 << 30)
        file.write(b"end")
    for number in range(3000):
        (root / "a" / f"{number:04}").touch()
    out = run(f"diff -r --no-dereference {root}/a {here}/first/a && cmp {root}/link {here}/first/link && echo same")
    assert out == "same\n"
    assert run(f"ls {here}/first/a | wc -l") == "3001\n"
    assert run(f"stat -c '%s %h %a %Y' {here}/first/holes {here}/first/empty") == run(
        f"stat -c '%s %h %a %Y' {root}/holes {root}/empty"
    )
    assert run(f"tail -c 3 {here}/first/holes") == "end"
    assert run(f"test {here}/first/empty -ef {here}/first/again && echo one") == "one\n"


def test_the_owner_changes_what_he_likes(exporter: Exporter, here: Path) -> None:
    root = exporter.root / "second"
    root.mkdir()
    (root / "f").write_bytes(LONG)
    wait_until((here / "second/f").exists, "a new name is seen")
    assert run(f"head -c 3 {here}/second/f | od -An -tu1").split() == ["0", "1", "2"]
    out = run(
        f"exec 3< {here}/second/f; head -c 1 <&3 > /dev/null; echo new > {root}/g; mv {root}/g {root}/f; "
        f"cat {here}/second/f; (dd bs=1M skip=8 <&3 2>&1 || true) | grep -o Stale"
    )
    assert out == "new\nStale\n", "the rest of a file that was replaced is never another one's"
    wait_until(lambda: run(f"ls {here}/second") == "f\n", "its names")
    (root / "f").write_bytes(LONG)
    out = run(
        f"exec 3< {here}/second/f; head -c 1 <&3 > /dev/null; tr a x < {root}/f > {root}/g; cat {root}/g > {root}/f; "
        f"cmp {here}/second/f {root}/g; (dd bs=1M skip=8 <&3 2>&1 || true) | grep -o Stale"
    )
    assert out == "Stale\n", "although somebody else has opened it since"


def test_nobody_sees_what_was_there_before(exporter: Exporter, here: Path) -> None:
    """Whatever is done to a file that is in the kernel's memory, and was changed by its owner."""
    for opened in ("cat {0}", "cat <> {0}", "chmod 600 {0}; cat {0}", "touch {0}; cat {0}"):
        (exporter.root / "before").write_text("old")
        assert run(f"cat {here}/before") == "old"
        (exporter.root / "before").write_text("new")
        assert run(opened.format(here / "before")) == "new", opened


GROWING = """
import os, sys
for length in (3, 30, 5, 4000, 1):
    with open(sys.argv[1], "wb") as file:
        file.write(b"x" * length)
    with open(sys.argv[2], "rb", buffering=0) as file:
        assert len(file.read(5000)) == length == os.fstat(file.fileno()).st_size
"""


def test_a_file_that_has_grown_is_read_to_its_end(exporter: Exporter, here: Path) -> None:
    run([sys.executable, "-c", GROWING, str(exporter.root / "growing"), str(here / "growing")])


def test_what_is_kept_for_long_is_seen_to_change(exporter: Exporter, here: Path) -> None:
    """Although no program asks the exporter for anything else."""

    def seen_after_s(name: str) -> float:
        root = exporter.root / name
        root.mkdir()
        for file in "abc":
            (root / file).touch()
        listed_s = time.monotonic()
        run(f"ls -l {here}/{name}")
        (root / "a").write_text("longer")
        (root / "b").rename(root / "d")
        (root / "c").chmod(0o600)
        now = "a 6 644\nc 0 600\nd 0 644\n"
        wait_until(lambda: run(f"cd {here}/{name} && stat -c '%n %s %a' * 2>&1 || true") == now, "the changes")
        return time.monotonic() - listed_s

    assert any(seen_after_s(name) < WATCHED_S for name in ("kept", "again", "once-more")), "nobody was told"


def test_others_change_it_where_it_is(exporter: Exporter, here: Path) -> None:
    root = exporter.root / "third"
    run(
        f"mkdir {here}/third && cd {here}/third && echo one > f && echo two >> f && cp f g && mv g h && ln -s f l && "
        "mkdir d && mv h d && chmod 600 f && truncate -s 5 d/h && rm l && touch -d @1000 f"
    )
    assert (root / "f").read_text() == "one\ntwo\n"
    assert (root / "d/h").read_text() == "one\nt"
    assert {path.name for path in root.iterdir()} == {"d", "f"}
    assert ((root / "f").stat().st_mode & 0o777, (root / "f").stat().st_mtime) == (0o600, 1000)
    outside = here.parents[2] / "moved"
    assert run(f"mv {here}/third {outside} && cat {outside}/f && ls {here} | grep third || true") == "one\ntwo\n"


REMOVED = """
import os, tempfile
with tempfile.TemporaryFile(dir=".") as file:
    file.write(b"hello")
    file.seek(0)
    assert file.read() == b"hello"
    assert os.fstat(file.fileno()).st_size == 5
with open("one", "w") as file:
    os.link("one", "two")
    os.unlink("one")
    assert os.stat("two").st_size == 0
os.unlink("two")  # it is there still
"""


def test_what_programs_do_with_files(exporter: Exporter, here: Path) -> None:
    (here / "fifth").mkdir()
    run_python(REMOVED, here / "fifth")
    wait_until(lambda: not list((exporter.root / "fifth").iterdir()), "what is closed is gone")
    run(f"ln -s x {exporter.root}/link && cp -a {exporter.root}/link {here}/fifth/ && rm {exporter.root}/link")
    assert (exporter.root / "fifth/link").is_symlink()


def test_a_machine_that_is_away_is_an_error(exporter: Exporter, mount: Mount, here: Path) -> None:
    (exporter.root / "fourth").write_text("4")
    assert run(f"cat {here}/fourth") == "4"
    exporter.stop()
    try:
        wait_until(lambda: "Input/output error" in run(f"ls {here} 2>&1 || true"), "ls fails")
        assert "machines" in run(f"ls {mount.path}")
        with pytest.raises(OSError) as caught:
            list(here.iterdir())
        assert caught.value.errno == errno.EIO
    finally:
        exporter.start()
    wait_until(lambda: run(f"cat {here}/fourth 2>&1 || true") == "4", "it is there again")


def test_one_process_mounts_and_exports(cluster: Cluster, mount: Mount, make_mount: MakeMount, tmp_path: Path) -> None:
    (tmp_path / "own").mkdir()
    (tmp_path / "own/f").write_text("mine")
    made = make_mount(cluster.url, "--export", f"{tmp_path}/own=/machines/bob")
    for one in (made, mount):
        assert run(f"cat {one.path}/machines/bob/f") == "mine"
    for folder in (made.path, made.path.parent):
        refused = attempt(["./dfs.py", str(made.path), cluster.url, "--export", f"{folder}=/machines/loop"], ROOT)
        assert refused.returncode == 2, refused
        assert "cannot export a directory" in refused.stderr
    refused = attempt(["./dfs.py", "export", f"{mount.path}/machines=/loop", cluster.url], ROOT)
    assert "inside a DFS mount" in refused.stderr
    made.stop()
    wait_until(lambda: attempt(f"cat {mount.path}/machines/bob/f").returncode, "it is away")


READ_ONLY = """
import fcntl, os
file = os.open("f", os.O_CREAT | os.O_WRONLY, 0o444)
fcntl.lockf(file, fcntl.LOCK_EX)
os.write(file, b"abc")
os.ftruncate(file, 2)
os.fsync(file)
"""
COMMIT = "git init -q --template= . && git add -A && git -c user.name=a -c user.email=a@b commit -qm first"


def test_a_new_read_only_file_is_written_by_an_exporter_that_modes_hold_for(cluster: Cluster, mount: Mount) -> None:
    plain = Exporter(cluster, "/plain:rw", "plain")
    if os.geteuid() == 0:
        plain.command_prefix = ["setpriv", "--bounding-set=-dac_override"]
    plain.start()
    try:
        run_python(READ_ONLY, mount.path / "plain")
        run(f"cp f g && {COMMIT} && git fsck", mount.path / "plain")
        assert "Permission denied" in attempt("echo more >> g", mount.path / "plain").stderr
        assert run("cat g; stat -c %a g", plain.root) == "ab444\n"
    finally:
        plain.stop()


MAKE = """
mkdir d; echo one > d/f; echo two >> d/f; chmod 0 d/f; chmod 600 d/f; touch -d @5 d/f; cp -p d/f g; chgrp 7 g; mv g h
mkdir t; (cd t; ln -s f link; mkfifo fifo; echo x > f; chmod 444 f; chgrp 7 f); cp -a t d/
stat -c '%u %g %a' d/t/link d/f h
"""


@pytest.mark.skipif(os.geteuid() != 0, reason="it takes root to be three users")
def test_what_a_user_makes_is_hers_where_the_exporter_is_not_root(
    make_cluster: MakeCluster, make_mount: MakeMount, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = make_cluster(0)
    exporter = Exporter(cluster, "/x:rw")
    reads = ["--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search"]  # the sources, and the way to its folder
    exporter.command_prefix = ["setpriv", "--reuid=4000", "--regid=4000", "--clear-groups", *reads]
    run("touch own; chown -R 4000:4000 ..; chmod 1777 .", exporter.root)
    exporter.start()
    with administering(cluster) as keeper, ExitStack() as stack:
        stack.callback(exporter.stop)
        tokens = [keeper.create_token(rights="rw", uid=uid, gid=uid, groups=[7]).token for uid in (4001, 4002)]
        ann, bob = (stack.enter_context(HttpNameNode(cluster.url, token=token)) for token in tokens)
        monkeypatch.setenv("DFS_TOKEN", tokens[0])
        here = make_mount(cluster.url, "-o", "allow_other").path / "x"
        as_ann = ["setpriv", "--reuid=4001", "--regid=4001", "--groups=7", *reads, "bash", "-ec"]
        made = run([*as_ann, MAKE], here)
        assert made == "4001 4001 777\n4001 4001 600\n4001 7 600\n"
        assert (exporter.root / "h").stat().st_uid == 4000
        assert os.listxattr(here / "h") == []
        assert ann.tee("/x/put", b"hers", mode=0o666).uid == 4001
        assert {entry.name: entry.info.uid for entry in bob.scandir("/x")} == {"own": 4000} | dict.fromkeys(
            ("d", "h", "put", "t"), 4001
        )
        for refused in (
            lambda: bob.cat("/x/h"),
            lambda: bob.unlink("/x/put"),
            lambda: bob.chmod("/x/put", 0o600),
            lambda: bob.setxattr("/x/put", "user.dfs.owner.4002.4002", b""),
            lambda: ann.chown("/x/put", 4002, 4001),
            lambda: ann.chmod("/x/own", 0o666),
        ):
            with pytest.raises(PermissionError):
                refused()
        ann.unlink("/x/put")


def test_who_only_reads_may_fsync(cluster: Cluster, mount: Mount) -> None:
    shown = Exporter(cluster, "/shown", "shown")
    (shown.root / "f").touch()
    shown.start()
    try:
        run(f"sync {mount.path}/shown/f")
    finally:
        shown.stop()


def test_each_entry_of_a_listing_is_kept_for_its_own_time(exporter: Exporter, here: Path) -> None:
    """Nobody tells of a change by another name, so such a file is not kept as long as the last one of its listing."""

    def seen_after_s(name: str) -> float:
        run(f"mkdir {name}; touch {name}/a {name}/z; ln {name}/a {name}.link", exporter.root)
        wait_until((here / name).exists, "a new name is seen")
        listed_s = time.monotonic()
        run(f"ls -l {here}/{name}; echo x > {exporter.root}/{name}.link")
        wait_until(lambda: run(f"stat -c %s {here}/{name}/a") == "2\n", "the change")
        return time.monotonic() - listed_s

    assert any(seen_after_s(name) < WATCHED_S - 1 for name in ("linked", "linked-again"))


@pytest.mark.parametrize("how", ["paused", "cut-off"])
def test_an_owner_that_does_not_answer_is_an_error_and_holds_nothing_else_up(
    cluster: Cluster, mount: Mount, how: str
) -> None:
    (port,) = free_ports(1)
    with Gate(f"http://127.0.0.1:{port}/") as gate:
        owner = Exporter(cluster, f"/{how}", how, DFS_PORT=str(port), DFS_PUBLIC_URL=gate.url)
        (owner.root / "f").write_text("theirs")
        owner.start()
        leave, come_back = (owner.pause, owner.resume) if how == "paused" else (gate.shut, gate.open)
        try:
            assert run(f"ls {how}; cat {how}/f", mount.path) == "f\ntheirs"
            leave()
            done = attempt(
                f"cat {how}/f & echo ours > {how}.txt; cat {how}.txt; wait; ls {how}", mount.path, LC_ALL="C"
            )
            assert (done.stdout, done.stderr.count("Input/output error")) == ("ours\n", 2), done
            come_back()
            wait_until(lambda: attempt(f"cat {how}/f", mount.path).stdout == "theirs", "it is there again")
        finally:
            owner.kill()


def test_100_000_entries_are_listed_in_bounded_memory(cluster: Cluster, mount: Mount) -> None:
    with TemporaryDirectory(dir="/dev/shm") as root:  # where they are made in a second
        for number in range(100_000):
            os.mknod(f"{root}/{number:06}")
        owner = Exporter(cluster, "/many", "many", DFS_EXPORT_ROOT=root)
        owner.start()
        try:
            mount_before, owner_before = peak_rss(mount.pid), peak_rss(owner.pid)
            run(f"ls -U {mount.path}/many | cmp - <(seq -f %06g 0 99999)")
            assert peak_rss(mount.pid) - mount_before < 64 << 20
            assert peak_rss(owner.pid) - owner_before < 48 << 20
        finally:
            owner.stop()


@pytest.mark.parametrize("made", ["ours", "taken/theirs"])
def test_a_new_export_is_seen_by_the_mount_that_has_made_its_place(cluster: Cluster, mount: Mount, made: str) -> None:
    """Such directories belong to the mount, which asks nobody what is in them."""
    top = made.partition("/")[0]
    run(f"mkdir -p {made}; touch {made}/x; rm {made}/x; ls -R {top}; sync {made}", mount.path)
    owner = Exporter(cluster, f"/{top}/theirs", top)
    (owner.root / "f").write_text("there")
    owner.start()
    try:
        assert run(f"ls {top}/theirs; cat {top}/theirs/f", mount.path) == "f\nthere"
    finally:
        owner.stop()


@pytest.mark.parametrize("below", ["", "/subdir_mount/inner"])
def test_an_export_or_a_directory_in_it_can_be_mounted_alone(cluster, exporter, make_mount, below):
    folder = Path(f"{exporter.root}{below}")
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "alone").write_text("old")
    path = make_mount(cluster.url, "--subdir", f"/machines/alice/photos{below}").path
    assert run("cat alone; echo new > made; mv made moved", path) == "old"
    assert (folder / "moved").read_text() == "new\n"
    (folder / "alone").unlink()
    wait_until(lambda: "alone" not in run("ls", path).split(), "the removal is seen")
    run("rm moved", path)
