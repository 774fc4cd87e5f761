"""The portable binding answers as a local directory does, but for what libfuse has no room for."""

from __future__ import annotations

import json
import os
import sys
from pathlib import Path
from typing import Final

import pytest

from tests.cluster.harness.real_cluster import Cluster
from tests.deadline import DEADLINE_S
from tests.mount.posix import scenarios
from tests.mount.real_mount import MakeMount, attempt, run, run_python

OTHERWISE: Final = {
    "a_directory_that_is_removed_while_open",  # libfuse finds it by its path
    "a_removed_file_that_is_open_goes_on",  # it does, and has a name until libfuse has heard of the close
    "holes_and_sparse_files",  # lseek(2) finds none
}
LEFT_OUT: Final = {"listings", "permissions_as_user", "renames_of_all_pairs"}
"""Thousands of requests, each with a lookup for each part of a path."""


@pytest.mark.skipif(os.geteuid() != 0, reason="makes devices and changes users: needs root")
@pytest.mark.parametrize(("binding", "library"), [("fusepy", "fuse"), ("mfusepy", "fuse3")])
def test_it_answers_as_a_local_directory(
    cluster: Cluster, make_mount: MakeMount, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, binding: str, library: str
) -> None:
    monkeypatch.setenv("FUSE_LIBRARY_NAME", library)  # mfusepy would take libfuse 2, too
    mount = make_mount(cluster.url, "--binding", binding)
    (local := tmp_path / "local").mkdir()
    (mounted := mount.path / binding).mkdir()
    for above in (local, *local.parents[:3], mounted, mount.path):
        above.chmod(0o755)  # the scenarios' user gets there
    names = set(scenarios.SCENARIOS) - LEFT_OUT
    here, there = (
        json.loads(run([sys.executable, scenarios.__file__, str(top), *names], timeout_s=5 * DEADLINE_S))
        for top in (local, mounted)
    )
    assert {name: there[name] for name in names - OTHERWISE if there[name] != here[name]} == {}
    assert mount.stop() == 0
    assert "Traceback" not in mount.log.read_text()


@pytest.mark.parametrize(("binding", "library"), [("fusepy", "fuse"), ("mfusepy", "fuse3")])
def test_a_path_has_the_content_of_the_file_that_it_leads_to(
    cluster: Cluster, make_mount: MakeMount, monkeypatch: pytest.MonkeyPatch, binding: str, library: str
) -> None:
    """Behind libfuse the kernel has pages by paths: several sets for a file with links, one for files in turn."""
    monkeypatch.setenv("FUSE_LIBRARY_NAME", library)
    mount, other = make_mount(cluster.url, "--binding", binding), make_mount(cluster.url)
    name = f"paths-{binding}"
    program = f"""
import os, pathlib
there, here = pathlib.Path({name!r}), pathlib.Path({str(mount.path / name)!r})
there.mkdir()
def read(*names): return [(here / name).read_text() for name in names]
for name in "ab": (there / name).write_text(name)
assert read("a", "b") == ["a", "b"]
os.rename(there / "b", there / "a")
os.link(there / "a", there / "link")
assert read("a", "link") == ["b", "b"]
with open(there / "a", "r+") as file: file.write("c")
assert read("a", "link") == ["c", "c"]
"""
    run_python(program, other.path)


ATTEMPTS = {
    "read": "cat file > /dev/null",
    "write": "echo >> file",
    "truncate": "perl -e 'truncate(\"file\", 0) or die'",
    "touch": "perl -e 'utime(undef, undef, \"file\") or die'",
    "run": "./file",
    "getxattr": "getfattr -n user.a file",
    "setxattr": "setfattr -n user.b -v b file",
    "list": "ls dir",
    "search": "cat dir/open",
    "create": "mkdir dir/new",
    "move in": "touch free/in && mv free/in dir/",
    "remove": "rm -f dir/open",
    "move": "mv dir free/",
}


@pytest.mark.skipif(os.geteuid() != 0, reason="changes users: needs root")
@pytest.mark.parametrize(("binding", "library"), [("fusepy", "fuse"), ("mfusepy", "fuse3")])
def test_the_owning_group_gets_its_own_acl_entry_and_not_the_mask(
    cluster, folder, make_mount, monkeypatch, tmp_path, binding, library
):
    monkeypatch.setenv("FUSE_LIBRARY_NAME", library)
    mounted = make_mount(cluster.url, "--binding", binding).path / folder.name

    def allowed(place, uid):
        user = ["setpriv", f"--reuid={uid}", "--regid=3000", "--groups=2001", "sh", "-c"]
        return {name for name, line in ATTEMPTS.items() if attempt([*user, line], place).returncode == 0}

    for number, rights in enumerate(["---", "r-x", "rwx"]):
        for top in (tmp_path, folder):
            (place := top / str(number)).mkdir()
            run("cp /bin/true file; mkdir dir free; touch dir/open; setfattr -n user.a -v a file", place)
            run(f"chmod 777 . free; chgrp 2001 file dir; setfacl -m u:1001:rwx,g::{rights},o::--- file dir", place)
            run(["sync", str(folder)])
        expected = allowed(tmp_path / str(number), 1002)
        assert bool(expected) == (rights != "---")
        assert allowed(mounted / str(number), 1002) == expected
