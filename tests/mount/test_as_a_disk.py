"""What programs rely on where the kernel tells a mount little."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import pytest

from tests.mount.real_mount import MakeSharedMount, Mount, run, run_python


def test_what_is_stored_in_mapped_memory_is_no_hole(folder: Path) -> None:
    code = (
        "import mmap, os\n"
        "fd = os.open('f', os.O_RDWR | os.O_CREAT)\nos.ftruncate(fd, 1 << 20)\n"
        "memory = mmap.mmap(fd, 0)\nmemory[1 << 19] = 1\n"
        "print(os.lseek(fd, 0, os.SEEK_DATA) <= 1 << 19 < os.lseek(fd, 1 << 19, os.SEEK_HOLE))\n"
    )
    assert run_python(code, folder) == "True\n"


def test_a_fifo_that_is_open_stays_without_its_name(make_shared_mount: MakeSharedMount) -> None:
    code = "import os\nos.mkfifo('p')\nfd = os.open('p', os.O_RDWR)\nos.unlink('p')\nprint(os.fstat(fd).st_nlink)"
    assert run_python(code, make_shared_mount("-o", "meta=sync").path) == "0\n"


@pytest.mark.skipif(os.geteuid() != 0, reason="only root makes files immutable")
def test_the_copy_of_an_immutable_file_is_an_ordinary_one(folder: Path) -> None:
    run_python("import os\nopen('f', 'w').write('x')\nos.setxattr('f', 'trusted.dfs.immutable', b'')", folder)
    run("cp -a f copy && rm copy", folder)


def test_reading_sets_no_time_for_who_asks_so(folder: Path, mount: Mount, make_shared_mount: MakeSharedMount) -> None:
    def accessed(place: Path, flags: str) -> int:
        code = (
            "import os\nopen('f', 'w').write('x')\nos.utime('f', (1, 2))\n"
            f"fd = os.open('f', {flags})\nos.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)\nos.read(fd, 1)\n"
            "os.chmod('f', 0o600)\nprint(int(os.stat('f').st_atime))\n"
        )
        return int(run_python(code, place))

    assert accessed(folder, "os.O_RDONLY") > 1
    assert accessed(folder, "os.O_NOATIME") == 1
    assert accessed(make_shared_mount("-o", "noatime").path / folder.relative_to(mount.path), "os.O_RDONLY") == 1


def test_a_file_that_has_just_been_written_has_blocks(folder: Path) -> None:
    """Of one that has none, `tar -S` reads nothing."""
    code = "import os\nfd = os.open('f', os.O_WRONLY | os.O_CREAT)\nos.write(fd, b'x' * 100_000)\n"
    assert int(run_python(code + "print(os.fstat(fd).st_blocks)", folder)) * 512 >= 100_000


GROWN_UNDER_A_LOCK = """
import fcntl, os, sys
here = os.open("f", os.O_RDWR | os.O_CREAT)
os.write(here, b"0" * 4096); os.fsync(here)
there = os.open(sys.argv[1] + "/f", os.O_RDWR)
for turn in range(5):
    fcntl.flock(there, fcntl.LOCK_EX)
    os.pwrite(there, b"B" * 4096, 4096 * (2 * turn + 1))
    fcntl.flock(there, fcntl.LOCK_UN)
    fcntl.flock(here, fcntl.LOCK_EX)
    os.pwritev(here, [b"A" * 4096], 0, os.RWF_APPEND)
    print(os.pread(here, 100_000, 0)[::4096].decode())
    fcntl.flock(here, fcntl.LOCK_UN)
"""


@pytest.mark.skipif(not hasattr(os, "RWF_APPEND"), reason="this Python has no pwritev2")
def test_who_gets_a_lock_finds_the_end_where_another_host_has_left_it(
    folder: Path, mount: Mount, other_mount: Mount
) -> None:
    there = other_mount.path / folder.relative_to(mount.path)
    seen = run([sys.executable, "-c", GROWN_UNDER_A_LOCK, str(there)], folder).split()
    assert seen == ["0" + "BA" * turns for turns in range(1, 6)]
