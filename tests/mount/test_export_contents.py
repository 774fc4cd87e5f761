"""A program reads one content of an exported file or gets an error, through each binding."""

from __future__ import annotations

import sys
from collections.abc import Callable
from pathlib import Path
from tempfile import mkdtemp
from textwrap import dedent

import pytest

from tests.cluster.harness.exporter import Exporter
from tests.mount.real_mount import READ_TOGETHER, MakeSharedMount, run

Play = Callable[[str], None]

BEGINNING = """
import errno, fcntl, os, pathlib, sqlite3, subprocess, sys
there, here = map(pathlib.Path, sys.argv[1:])
FAR = 32 << 20  # past all that is read ahead

def fill(name, byte):
    file = os.open(there / name, os.O_WRONLY | os.O_CREAT)
    for at in (0, FAR):
        os.pwrite(file, byte, at)
    os.close(file)

def read(file, at):
    try:
        return os.pread(file, 1, at)
    except OSError as error:
        return errno.errorcode[error.errno]

fill("f", b"a")
"""


@pytest.fixture(scope="module", params=["linux", "fusepy", "mfusepy"])
def play(request: pytest.FixtureRequest, exporter: Exporter, make_shared_mount: MakeSharedMount) -> Play:
    """Runs a program in a new directory, which is `there` on the owner's disk and `here` in a mount."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("FUSE_LIBRARY_NAME", "fuse3" if request.param == "mfusepy" else "fuse")
        mount = make_shared_mount("--binding", request.param)

    def play(program: str) -> None:
        there = Path(mkdtemp(dir=exporter.root))
        run([sys.executable, "-c", BEGINNING + dedent(program), str(there), str(mount.path / "alice" / there.name)])

    return play


def test_git_rsync_and_cp_copy_from_it(play: Play, tmp_path: Path) -> None:
    play(f"""
        subprocess.run(["bash", "-ec", '''
            cd $0; rm f; mkdir -p t/d; cd t; seq 100000 > f
            ln f d/again; ln -s f link; printf x > "$(printf 'n\\\\377')"; chmod 640 f
            cd ..; git init -q --template=; git add -A; git -c user.name=a -c user.email=a@b commit -qm first
            cd {tmp_path}
            git clone -q $1 cloned; git -C cloned fsck; diff -r -x .git $0 cloned
            rsync -aH $1/t/ synced; cp -a $1/t copied
            for copy in synced copied; do test -z "$(rsync -aHcni --delete $0/t/ $copy | tee /dev/stderr)"; done
        ''', there, here], check=True)
    """)


def test_programs_that_open_a_file_together_all_find_the_new_content(play: Play) -> None:
    play(f"""{READ_TOGETHER}
for byte in b"b", b"c", b"d":
    (here / "f").read_bytes()
    fill("f", byte)
    assert read_together(here / "f") == {{byte}}
""")


def test_a_file_has_its_new_size_though_the_mount_has_heard_of_that_before_the_kernel(play: Play) -> None:
    """Who looks at names in their order has those behind them fetched, too."""
    play("""
        names = [f"{number:02}" for number in range(12)]
        for name in names:
            (there / name).write_text("old")
        assert (here / names[-1]).read_text() == "old"
        os.stat(here / names[-1])
        (there / names[-1]).write_text("new and longer")
        for name in names[:8]:
            os.stat(here / name)
        assert (here / names[-1]).read_text() == "new and longer"
    """)


def test_names_and_attributes_are_changed(play: Play) -> None:
    play("""
        (here / "d").mkdir()
        (here / "g").write_text("new")
        (here / "g").rename(here / "d/h")
        (here / "f").unlink()
        os.setxattr(here / "d/h", "user.a", b"b")
        assert (os.listdir(there), (there / "d/h").read_text()) == (["d"], "new")
        assert os.getxattr(here / "d/h", "user.a") == os.getxattr(there / "d/h", "user.a") == b"b"
        sizes = {found.f_blocks * found.f_frsize for found in map(os.statvfs, (here, there))}
        assert len(sizes) == 1
    """)


@pytest.mark.parametrize("locked", ["beside", "before"])
def test_a_lock_on_something_else_allows_no_mix(play: Play, locked: str) -> None:
    play(f"""
        lock = os.open(here / {"lock" if locked == "beside" else "f"!r}, os.O_RDWR | os.O_CREAT)
        fcntl.lockf(lock, fcntl.LOCK_EX)
        if {locked == "before"}:
            os.close(lock)
        file = os.open(here / "f", os.O_RDONLY)
        assert read(file, 0) == b"a"
        fill("f", b"b")
        assert read(file, FAR) == "ESTALE"
    """)


def test_a_write_does_not_hide_the_owners_change(play: Play) -> None:
    play("""
        file = os.open(here / "f", os.O_RDWR)
        assert read(file, 0) == b"a"
        fill("f", b"b")
        os.pwrite(file, b"c", FAR // 2)
        assert read(file, FAR) == "ESTALE"
        os.close(file)
        assert read(os.open(here / "f", os.O_RDONLY), 0) == b"b"
    """)


def test_a_lock_shows_the_change_that_a_write_has_met(play: Play) -> None:
    play("""
        file = os.open(here / "f", os.O_RDWR)
        fcntl.lockf(file, fcntl.LOCK_EX, 1, FAR // 2)
        assert read(file, 0) == b"a"
        fill("f", b"b")
        os.pwrite(file, b"c", FAR // 2)
        fcntl.lockf(file, fcntl.LOCK_EX)
        assert read(file, 0) == read(file, FAR) == b"b"
    """)


def test_pages_that_another_program_has_fetched_count_as_read(play: Play) -> None:
    play("""
        other, one = (os.open(here / "f", os.O_RDONLY) for _ in range(2))
        assert read(one, 0) == read(other, 0) == b"a"
        fill("f", b"b")
        assert read(other, FAR) == "ESTALE"
    """)


def test_a_replaced_file_is_not_read_on_in_the_new_one(play: Play) -> None:
    play("""
        file = os.open(here / "f", os.O_RDONLY)
        assert read(file, 0) == b"a"
        fill("g", b"b")
        os.rename(there / "g", there / "f")
        assert read(os.open(here / "f", os.O_RDONLY), FAR) == b"b"
        assert read(file, FAR) == "ESTALE"
    """)


def test_changes_of_this_mount_are_no_other_content(play: Play) -> None:
    play("""
        file = os.open(here / "f", os.O_RDWR)
        assert read(file, 0) == b"a"
        os.setxattr(file, "user.a", b"b")
        os.fchmod(file, 0o600)
        os.rename(here / "f", here / "g")
        os.link(here / "g", here / "h")
        os.unlink(here / "h")
        os.pwrite(file, b"c", 1)
        assert read(file, FAR) == b"a"
    """)


def test_a_journal_may_change_while_sqlite_looks_at_it(play: Play) -> None:
    play("""
        fill("f-journal", b"a")
        fcntl.lockf(os.open(here / "f", os.O_RDWR), fcntl.LOCK_SH)
        journal = os.open(here / "f-journal", os.O_RDONLY)
        assert read(journal, 0) == b"a"
        fill("f-journal", b"b")
        assert read(journal, FAR) == b"b"
    """)


@pytest.mark.parametrize("one_has_read", [False, True])
def test_programs_that_open_a_busy_database_together_read_its_header(play: Play, one_has_read: bool) -> None:
    play(f"""
        fill("f", b"SQLite format 3" + bytes(1))
        one, other = (os.open(here / "f", os.O_RDWR) for _ in range(2))
        if {one_has_read}:
            os.pread(one, 100, 0)
        os.truncate(there / "f", FAR)
        os.open(here / "f", os.O_RDWR)
        assert read(other, 0) == b"S"
    """)


def test_a_database_is_written_in_turns(play: Play) -> None:
    play("""
        both = [sqlite3.connect(folder / "db", isolation_level=None) for folder in (there, here)]
        both[0].execute("create table t(x)")
        for rows in both * 3:
            rows.execute("insert into t values(zeroblob(3000))")
        assert [rows.execute("select count(*) from t").fetchone() for rows in both] == [(6,)] * 2
    """)


def test_a_new_link_with_the_inode_of_an_old_one_has_its_own_target(play: Play) -> None:
    """ext4 gives the number of a removed inode to the next one."""
    play("""
        held = []  # so that the kernel forgets none
        for target in "abc":
            (there / target).symlink_to(target * 2)
            held.append(os.open(here / target, os.O_PATH | os.O_NOFOLLOW))
            assert os.readlink(here / target) == target * 2
            (there / target).unlink()
    """)
