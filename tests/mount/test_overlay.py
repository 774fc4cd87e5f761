"""RENAME_WHITEOUT, and a mount as the upper directory of overlayfs."""

from __future__ import annotations

import os
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.mount.linux_calls import calls
from tests.mount.real_mount import run

needs_overlayfs = pytest.mark.skipif(
    os.geteuid() != 0 or "overlay" not in Path("/proc/filesystems").read_text(), reason="needs root and overlayfs"
)


@contextmanager
def overlay(tmp_path, folder):
    merged = tmp_path / "merged"
    options = f"lowerdir={tmp_path}/lower,upperdir={folder}/upper,workdir={folder}/work"
    run(f"mkdir -p upper work {merged}; mount -t overlay -o {options} overlay {merged}", folder)
    try:
        yield merged
    finally:
        run(["umount", str(merged)])


def test_a_rename_leaves_a_whiteout(folder, other_mount):
    code = """
        for name in "abc": open(name, "w").write(name)
        os.mkdir("d"); os.link("c", "same"); os.listdir(".")
        rename2("a", "b", WHITEOUT); rename2("d", "e", WHITEOUT | NOREPLACE); rename2("c", "same", WHITEOUT)
        print(error_of(rename2, "c", "b", WHITEOUT | NOREPLACE), error_of(rename2, "c", "b", WHITEOUT | EXCHANGE))
    """
    assert calls(code, folder) == ["EEXIST", "EINVAL"]
    for place in (folder, other_mount.path / folder.name):
        assert run("stat -c '%A %t:%T %u' a d; cat b c; echo; echo *", place).splitlines() == [
            *[f"c--------- 0:0 {os.geteuid()}"] * 2, "ac", "a b c d e same",
        ]  # fmt: skip


@needs_overlayfs
def test_a_mount_is_the_upper_directory(folder, other_mount, tmp_path):
    run("mkdir -p lower/emptied; cd lower; for n in changed renamed removed emptied/f; do echo $n > $n; done", tmp_path)
    show = "find . -type f | sort | xargs grep ."
    expected = ["./changed:changed", "./changed:more", "./emptied/new:new", "./moved:renamed"]
    with overlay(tmp_path, folder) as merged:
        run("echo more >> changed; mv renamed moved; rm -r removed emptied; mkdir emptied", merged)
        run("echo new > emptied/new", merged)
        assert run(show, merged).split() == expected
    assert run("find . -type c | sort", folder / "upper").split() == ["./removed", "./renamed"]
    with overlay(tmp_path, other_mount.path / folder.name) as merged:
        assert run(show, merged).split() == expected


@needs_overlayfs
def test_overlayfs_uses_its_xattrs_on_behalf_of_an_unprivileged_user(folder, tmp_path):
    as_user = ["setpriv", "--reuid", "7", "--regid", "7", "--clear-groups", "sh", "-ec"]
    run(f"mkdir -p lower/d {folder}/upper; touch lower/d/old lower/f; chown -R 7:7 lower {folder}/upper", tmp_path)
    with overlay(tmp_path, folder) as merged:
        assert run([*as_user, "rm -r d; mkdir d; echo new > f; mv f g; ls . d"], merged).split() == [
            ".:",
            "d",
            "g",
            "d:",
        ]
    with overlay(tmp_path, folder) as merged:
        assert run([*as_user, "ls d; cat g"], merged) == "new\n"
