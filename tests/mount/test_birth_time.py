"""The birth time in statx(2)."""

from __future__ import annotations

import os
import struct

import pytest
from msgspec.structs import astuple

from dfslib.model import Attr, FileType
from dfslib.mount.fuse.protocol import pack_statx_out
from dfslib.tree import records
from tests.mount.real_mount import require_fuse, run


@pytest.fixture(autouse=True)
def _kernel(mount):
    require_fuse(mount, 39)


def test_it_is_the_time_of_creation_on_every_mount(folder, other_mount):
    lines = run("mkdir d; ln -s d l; mkfifo p; : > f; stat -c '%.9W %.9Y' d l p f", folder).splitlines()
    born, modified = zip(*map(str.split, lines), strict=True)
    assert born == modified
    run("echo more >> f; touch -d 2001-01-01 f; chmod 600 f; ln f g; mv f d/f", folder)
    for place in (folder, other_mount.path / folder.name):
        assert tuple(run("stat -c %.9W d l p d/f", place).split()) == born


def test_the_other_fields_agree_with_stat(folder):
    run("head -c 5000 /dev/zero > f; touch -a -d 1960-01-01T00:00:00.5 f; touch -m -d 2100-01-01 f; ln f g", folder)
    if os.geteuid() == 0:
        run("chown 7:8 f; mknod device b 300 70000", folder)
    fields = "%n %f %h %u %g %i %s %b %o %t %T %.9X %.9Y %.9Z"
    with_birth = run(f"stat --cached=never -c '{fields}|%W' *", folder).splitlines()
    assert [line.split("|")[0] for line in with_birth] == run(
        f"stat --cached=never -c '{fields}' *", folder
    ).splitlines()


def test_an_inode_from_an_earlier_format_has_none():
    stored = records.decode_attr(records.encode(astuple(Attr(2, FileType.FILE, 0o644, btime_ns=5))[:17]))
    (mask,) = struct.unpack_from("=I", pack_statx_out(stored, 0), 32)
    assert mask == 0x7FF  # STATX_BASIC_STATS


def test_exported_files_have_none(mount, exporter):
    assert run("touch alice/f; stat -c %w alice/f", mount.path) == "-\n"
