"""What programs rely on where the kernel tells a mount little."""

from __future__ import annotations

import inspect
import os
import sys
from pathlib import Path
from uuid import uuid4

import pytest

from tests.cluster.harness.exporter import Exporter
from tests.mount.real_mount import MakeSharedMount, Mount, run, run_python, waits_for_mount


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
import fcntl, os, sys, threading
here = os.open("f", os.O_RDWR | os.O_CREAT)
os.write(here, b"0" * 4096); os.fsync(here)
there = os.open(sys.argv[1] + "/f", os.O_RDWR)
def change_mode():
    while sys.argv[2] == "True": os.fchmod(there, 0o644)
threading.Thread(target=change_mode, daemon=True).start()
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
@pytest.mark.parametrize("keeps_changing", [False, True])
def test_who_gets_a_lock_finds_the_end_where_another_host_has_left_it(
    folder: Path, mount: Mount, other_mount: Mount, keeps_changing: bool
) -> None:
    there = other_mount.path / folder.relative_to(mount.path)
    seen = run([sys.executable, "-c", GROWN_UNDER_A_LOCK, str(there), str(keeps_changing)], folder).split()
    assert seen == ["0" + "BA" * turns for turns in range(1, 6)]


SENT = """
import concurrent.futures, errno, fcntl, os, signal, sys, threading, time
from pathlib import Path

def begin(*call):
    pool = concurrent.futures.ThreadPoolExecutor(1)
    thread = pool.submit(threading.get_native_id).result()
    called = pool.submit(*call)
    while not called.done() and not waits_for_mount(thread): time.sleep(0.001)
    return called

def grow(data):
    with open(sys.argv[1] + "/f", "ab") as file: file.write(data)

def sent(fd):
    reading, writing = os.pipe()
    os.sendfile(writing, fd, 0, 1 << 16)
    os.close(writing)
    return os.read(reading, 1 << 16)
""" + inspect.getsource(waits_for_mount)
"""sendfile(2) goes by the size that the kernel has. Each file ends with the first byte of a page, which the kernel
would take for all of that page if it were stored."""

UNDER_A_LOCK = """
grow(b"A")
here = os.open("f", os.O_RDWR)
for turn in range(1, 4):
    grow(b"B" * 4096)
    fcntl.flock(here, fcntl.LOCK_EX)
    assert sent(here) == b"A" + b"B" * 4096 * turn
    fcntl.flock(here, fcntl.LOCK_UN)
"""

CUT_WHILE_THE_LOCK_IS_WAITED_FOR = """
grow(b"AA")
here, there = os.open("f", os.O_RDWR), os.open(sys.argv[1] + "/f", os.O_RDWR)
fcntl.flock(there, fcntl.LOCK_EX)
locking = begin(fcntl.flock, here, fcntl.LOCK_EX)
os.ftruncate(here, 1)
grow(b"B" * 4096)
fcntl.flock(there, fcntl.LOCK_UN)
locking.result()
assert sent(here) == b"A" + b"B" * 4096
"""

OPENED_BEFORE_THE_MOUNT_HAS_HEARD = """
grow(b"A")
os.stat("f")
os.kill(int(sys.argv[2]), signal.SIGSTOP)
try:
    grow(b"B" * 4096)
    opening = begin(os.open, "f", os.O_RDONLY)
finally:
    os.kill(int(sys.argv[2]), signal.SIGCONT)
assert sent(opening.result()) == b"A" + b"B" * 4096
"""


@pytest.mark.parametrize("place", [".", "alice"], ids=["tree", "export"])
@pytest.mark.parametrize(
    "program",
    [UNDER_A_LOCK, CUT_WHILE_THE_LOCK_IS_WAITED_FOR, OPENED_BEFORE_THE_MOUNT_HAS_HEARD],
    ids=["lock", "cut", "open"],
)
def test_a_file_that_another_host_has_made_longer_is_sent_to_its_end(
    mount: Mount, other_mount: Mount, exporter: Exporter, place: str, program: str
) -> None:
    folder = Path(place, uuid4().hex)
    run(["mkdir", str(folder)], other_mount.path)
    run([sys.executable, "-c", SENT + program, str(other_mount.path / folder), str(mount.pid)], mount.path / folder)


FOLLOWED = """
grow(b"A")
here = os.open("f", os.O_RDONLY)
os.read(here, 100)
grow(b"B")
while os.fstat(here).st_size < 2: time.sleep(0.01)
try: assert os.read(here, 100) in (b"", b"B")  # a short one came whole with its open
except OSError as error: assert error.errno == errno.ESTALE
"""


def test_who_follows_a_file_of_an_export_reads_no_zeros(mount: Mount, exporter: Exporter) -> None:
    run([sys.executable, "-c", SENT + FOLLOWED, str(exporter.root)], mount.path / "alice")
