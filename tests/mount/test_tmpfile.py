"""O_TMPFILE: files that have no name until linkat(2) gives them one."""

from __future__ import annotations

import os
import subprocess
import sys
from contextlib import contextmanager

import pytest

from dfslib.client.namenode import HttpNameNode
from tests.cluster.harness.admin_token import administering
from tests.cluster.harness.real_cluster import ROOT, wait_until
from tests.deadline import DEADLINE_S
from tests.mount.linux_calls import calls, program
from tests.mount.real_mount import require_fuse, run


@pytest.fixture(autouse=True)
def _kernel(mount):
    require_fuse(mount, 37)


@contextmanager
def holding_tmpfile(directory):
    """Run a program that keeps a synced unnamed file open, and links it as `kept` when its input ends."""
    code = """
        file = tmpfile(); os.write(file, b"x" * 300_000); os.fsync(file)
        print("ready", flush=True); sys.stdin.read()
        link_descriptor(file, "kept")
    """
    command = [sys.executable, "-c", program(code)]
    with subprocess.Popen(command, cwd=directory, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        try:
            assert holder.stdout.readline() == b"ready\n"
            yield holder
        finally:
            holder.kill()


def test_it_is_invisible_until_it_is_linked(folder, other_mount):
    there = other_mount.path / folder.name
    code = f"""
        os.umask(0o027); before = os.stat(".")
        file = tmpfile(); os.write(file, b"content"); os.setxattr(file, "user.a", b"1")
        assert os.listdir(".") == os.listdir("{there}") == [] and os.stat(".").st_mtime_ns == before.st_mtime_ns
        print(os.fstat(file).st_nlink, oct(os.fstat(file).st_mode), open(f"/proc/self/fd/{{file}}").read())
        link_descriptor(file, "named")
        print(os.fstat(file).st_nlink, open("{there}/named").read(), os.getxattr("{there}/named", "user.a"))
    """
    assert calls(code, folder) == ["0", "0o100640", "content", "1", "content", "b'1'"]


def test_it_can_be_linked_in_a_leased_directory(folder, other_mount):
    code = """
        for number in range(20):
            open(f"plain{number}", "w").close()
            file = tmpfile(); os.write(file, b"x"); link_descriptor(file, f"linked{number}"); os.close(file)
            os.rename(f"linked{number}", f"plain{number}")
    """
    calls(code, folder)
    assert run("cat *", other_mount.path / folder.name) == "x" * 20


def test_links_that_are_refused(folder):
    code = """
        open("taken", "w").close()
        print(error_of(link_descriptor, tmpfile(flags=os.O_EXCL), "a"), error_of(link_descriptor, tmpfile(), "taken"))
        file = tmpfile(); link_descriptor(file, "b"); os.unlink("b")
        print(error_of(link_descriptor, file, "b"), *os.listdir("."))
    """
    assert calls(code, folder) == ["ENOENT", "EEXIST", "ENOENT", "taken"]


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a directory to any group")
def test_it_inherits_the_group_of_a_setgid_directory(folder):
    run("chgrp 77 .; chmod g+s .", folder)
    assert calls("print(os.fstat(tmpfile()).st_gid)", folder) == ["77"]


def test_an_export_refuses_it_without_disabling_it(mount, exporter):
    assert calls("print(error_of(tmpfile, 'alice'), error_of(tmpfile))", mount.path) == ["ENOTSUP", "ok"]


@pytest.mark.parametrize("end", ["program", "mount"])
def test_it_is_freed_when_its_holder_dies(make_cluster, make_mount, end):
    cluster = make_cluster(1)
    mount = make_mount(cluster.url)
    with HttpNameNode(cluster.url) as dfs, holding_tmpfile(mount.path) as holder:
        assert dfs.df().files == 1
        (holder if end == "program" else mount).kill()
        wait_until(lambda: dfs.df().files == 0, "the file freed")


def test_it_survives_a_restart_of_the_namenode(make_cluster, make_mount):
    cluster = make_cluster(1)
    with holding_tmpfile(make_mount(cluster.url).path) as holder:
        cluster.namenode.stop()
        cluster.namenode.start()
        cluster.wait_alive()
        holder.stdin.close()
        assert holder.wait(DEADLINE_S) == 0
    with HttpNameNode(cluster.url) as dfs:
        assert dfs.cat("/kept") == b"x" * 300_000
    assert "healthy" in run([sys.executable, "dfs.py", "--url", cluster.url, "fsck"], ROOT)


def test_a_token_needs_write_access_to_the_directory(make_cluster, make_mount, tmp_path):
    cluster = make_cluster(1)
    with administering(cluster) as dfs:
        for path, mode in (("/home/open", 0o777), ("/home/closed", 0o755)):
            dfs.mkdir(path, parents=True)
            dfs.chmod(path, mode)
        (tmp_path / "token").write_text(dfs.create_token("/home", uid=7, gid=8).token)
    code = """
        print(error_of(tmpfile, "."), error_of(tmpfile, "home/closed"))
        file = tmpfile("home/open"); os.write(file, b"content"); link_descriptor(file, "home/open/f")
        print(os.stat("home/open/f").st_uid, os.stat("home/open/f").st_gid, open("home/open/f").read())
    """
    mount = make_mount(cluster.url, "-o", f"token_file={tmp_path}/token")
    assert calls(code, mount.path) == ["EACCES", "EACCES", "7", "8", "content"]
