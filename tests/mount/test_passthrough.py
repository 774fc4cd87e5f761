"""Files that the kernel reads from the disk itself: what programs read, while others change the files."""

from __future__ import annotations

import os
import random
from contextlib import suppress
from itertools import product
from pathlib import Path

import pytest
import requests

from dfslib.client.namenode import HttpNameNode
from tests.cluster.harness.real_cluster import Cluster, MakeCluster, wait_until
from tests.deadline import DEADLINE_S
from tests.mount.real_mount import MakeMount, MakeSharedMount, Mount, attempt, run, run_python

pytestmark = pytest.mark.usefixtures("room_for_copies")

SIZE = (3 << 20) + 123
READ = """
import errno, mmap, os, signal, sys

def read(f):
    os.lseek(f, 0, os.SEEK_SET)
    return b"".join(iter(lambda: os.read(f, 100_000), b""))

def error_of(call, *arguments):
    try:
        os.close(call(*arguments))
    except OSError as error:
        return errno.errorcode[error.errno]
"""
READ_ALONE = (
    READ
    + """
f = os.open({name!r}, os.O_RDONLY)
mapped = mmap.mmap(f, 0, prot=mmap.PROT_READ)
os.posix_fadvise(f, 0, 0, os.POSIX_FADV_DONTNEED)  # what the kernel has of the mount's own file
os.kill({pid}, signal.SIGSTOP)
try:
    found = read(f)
    assert os.pread(f, 100, len(found) - 10) == found[-10:]
    assert mapped[:] == found
finally:
    os.kill({pid}, signal.SIGCONT)
sys.stdout.write(found.hex())
"""
)


def put(cluster: Cluster, name: str, seed: int, size: int = SIZE) -> bytes:
    """As one block."""
    data = random.Random(seed).randbytes(size)
    requests.put(f"{cluster.url}fs/{name}", data=data, timeout=DEADLINE_S).raise_for_status()
    return data


def open_until_copied(mount: Mount, name: str) -> None:
    def copies() -> int:
        return mount.log.read_text().count("passthrough enabled for a file")

    def again() -> bool:
        # Not read: the kernel releases a file only when it has read ahead, and until then opens it in the same way.
        run(f": < {name}", mount.path)
        return copies() > before

    before = copies()
    wait_until(again, f"{name} copied")


def read_alone(mount: Mount, name: str) -> bytes:
    """What a program reads while the mount's process does nothing."""
    return bytes.fromhex(run_python(READ_ALONE.format(name=name, pid=mount.pid), mount.path, DEADLINE_S))


@pytest.fixture(scope="module")
def still(make_shared_mount: MakeSharedMount) -> Mount:
    return make_shared_mount("-o", "ro,passthrough")


def test_the_kernel_reads_what_is_opened_again(cluster: Cluster, still: Mount) -> None:
    data = put(cluster, "again", 1)
    open_until_copied(still, "again")
    assert read_alone(still, "again") == data


def test_the_kernel_reads_files_of_several_blocks(still: Mount, mount: Mount) -> None:
    data = random.Random(9).randbytes((15 << 20) + 4567)
    (mount.path / "long").write_bytes(data)  # a mount sends 4 MiB and more at a time
    open_until_copied(still, "long")
    assert read_alone(still, "long") == data


def test_a_file_that_others_change_stays_as_it_was_for_who_has_it_open(
    cluster: Cluster, still: Mount, mount: Mount
) -> None:
    data = put(cluster, "changed", 2)
    open_until_copied(still, "changed")
    run_python(
        READ + f"f = os.open('changed', os.O_RDONLY)\nbefore = read(f)\n"
        f"direct = os.open('changed', os.O_RDONLY | os.O_DIRECT)\nassert os.pread(direct, 999, 7) == before[7:1006]\n"
        f"os.close(direct)\n"
        f"other = os.open({str(mount.path / 'changed')!r}, os.O_RDWR)\n"
        "os.pwrite(other, b'changed', 100)\nos.ftruncate(other, 1 << 20)\nos.close(other)\n"
        "assert read(f) == before\n"
        "assert error_of(os.open, 'changed', os.O_RDONLY) == 'ETXTBSY'\n"
        "os.close(f)",
        still.path,
    )
    for _ in range(5):  # its block has more than the file now
        assert run(["cmp", "changed", str(mount.path / "changed")], still.path) == ""
    assert (mount.path / "changed").stat().st_size == 1 << 20 < len(data)


def test_what_takes_its_name_is_another_file(cluster: Cluster, still: Mount, mount: Mount) -> None:
    put(cluster, "old", 3)
    new = put(cluster, "new", 4)
    open_until_copied(still, "old")
    run_python(
        READ + "f = os.open('old', os.O_RDONLY)\nbefore = read(f)\n"
        f"os.rename({str(mount.path / 'new')!r}, {str(mount.path / 'old')!r})\n"
        "g = os.open('old', os.O_RDONLY)\nassert read(g) != before == read(f)",
        still.path,
    )
    open_until_copied(still, "old")
    assert read_alone(still, "old") == new


def test_such_a_mount_writes_nothing_when_it_is_made_writable(cluster: Cluster, still: Mount) -> None:
    put(cluster, "written", 5)
    run(["mount", "-i", "-o", "remount,rw", str(still.path)])
    try:
        run_python(
            READ + "for flags in os.O_RDWR, os.O_RDONLY | os.O_TRUNC, os.O_WRONLY | os.O_CREAT:\n"
            "    assert error_of(os.open, 'written', flags) == 'EROFS'\n"
            "assert error_of(os.truncate, 'written', 0) == 'EROFS'",
            still.path,
        )
    finally:
        run(["mount", "-i", "-o", "remount,ro", str(still.path)])


def test_who_has_it_open_reads_on_without_datanodes(make_cluster: MakeCluster, make_mount: MakeMount) -> None:
    cluster = make_cluster(1)
    still = make_mount(cluster.url, "-o", "ro,passthrough")
    data = put(cluster, "file", 6)
    open_until_copied(still, "file")
    kill = f"os.kill({cluster.datanodes[0].pid}, signal.SIGKILL)"
    read = run_python(
        READ + f"f = os.open('file', os.O_RDONLY)\n{kill}\nsys.stdout.write(read(f).hex())", still.path, DEADLINE_S
    )
    assert bytes.fromhex(read) == data


def files_of(mount: Mount) -> list[str]:
    """What its process has open."""
    found = []
    for link in Path(f"/proc/{mount.pid}/fd").iterdir():
        with suppress(FileNotFoundError):
            found.append(str(link.readlink()))
    return found


@pytest.mark.parametrize("harm", ["quarantine", "drain"])
def test_the_next_open_leaves_the_disk_alone(make_cluster: MakeCluster, make_mount: MakeMount, harm: str) -> None:
    """Two datanodes have the files, of which one is on the mounts' host."""
    cluster = make_cluster(2)
    near, far = cluster.datanodes
    for server, setting in (near, {"DFS_SCRUB_EVERY": "0.5"}), (far, {"DFS_LOCAL_SOCKET": "off"}):
        server.stop()
        server.env |= setting
        server.start()
    cluster.wait_alive()
    still, ordinary = (make_mount(cluster.url, "-o", options) for options in ("ro,passthrough", "ro"))
    files = {name: put(cluster, name, seed) for seed, name in enumerate(("held", "closed"))}
    root = near.env["DFS_FS_ROOT"]
    withdrawn = root if harm == "drain" else f"{root}/quarantine"
    for name, data in files.items():
        open_until_copied(still, name)
        assert (ordinary.path / name).read_bytes() == data
    with (still.path / "held").open("rb") as held, HttpNameNode(cluster.url) as dfs:
        if harm == "drain":
            dfs.drain(near.url, force=True)
        else:
            for path in list(Path(root).glob("blocks/*/*")):
                with path.open("r+b") as block:
                    block.write(b"rotten")
            wait_until(lambda: near.metric("dfs_datanode_bad_blocks_total") == len(files), "they are in quarantine")
        for mount, name in product((still, ordinary), files):
            with (mount.path / name).open("rb") as file:
                given = mount.bytes_given()
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
                assert not [path for path in files_of(mount) if path.startswith(withdrawn)]
                assert os.pread(file.fileno(), SIZE, 0) == files[name]
                assert mount.bytes_given() - given >= SIZE, "the kernel does not read the copy"
        assert held.read() == files["held"]
        if harm == "drain":
            held.close()
            dfs.drain(near.url, cancel=True)
            open_until_copied(still, "held")
            assert read_alone(still, "held") == files["held"]


def test_other_mounts_cannot_have_it(cluster: Cluster, tmp_path: Path) -> None:
    refused = attempt(["./dfs.py", "mount", str(tmp_path), cluster.url, "-o", "passthrough"], Path.cwd())
    assert refused.returncode == 2
    assert "-o ro,passthrough" in refused.stderr


IMMUTABLE = "trusted.dfs.immutable"


def test_nobody_changes_an_immutable_file(cluster: Cluster, mount: Mount, other_mount: Mount) -> None:
    data = put(cluster, "fixed", 7)
    run(["./dfs.py", "--url", cluster.url, "chattr", "+i", "/fixed"], Path.cwd())
    open_until_copied(mount, "fixed")
    assert read_alone(mount, "fixed") == data
    for path in mount.path, other_mount.path:
        run_python(
            READ + "open('beside', 'w').close()\n"
            "for call in [(os.open, 'fixed', os.O_RDWR), (os.open, 'fixed', os.O_RDONLY | os.O_TRUNC),\n"
            "             (os.open, 'fixed', os.O_WRONLY | os.O_CREAT), (os.truncate, 'fixed', 0),\n"
            "             (os.remove, 'fixed'), (os.rename, 'fixed', 'x'), (os.rename, 'beside', 'fixed'),\n"
            "             (os.link, 'fixed', 'x'), (os.chmod, 'fixed', 0o600), (os.utime, 'fixed', (1, 1))]:\n"
            "    assert error_of(*call) == 'EPERM', call",
            path,
        )
    assert requests.put(f"{cluster.url}fs/fixed", data=b"x", timeout=DEADLINE_S).status_code == 403
    assert requests.delete(f"{cluster.url}fs/fixed", timeout=DEADLINE_S).status_code == 403
    assert read_alone(mount, "fixed") == data
    run(["./dfs.py", "--url", cluster.url, "chattr", "-i", "/fixed"], Path.cwd())
    run("echo changed > fixed", other_mount.path)
    assert run("cat fixed", mount.path) == "changed\n"


def test_who_has_it_open_keeps_writers_of_his_mount_out(cluster: Cluster, mount: Mount) -> None:
    data = put(cluster, "freed", 8)
    run_python(f"import os\nos.setxattr('freed', {IMMUTABLE!r}, b'')", mount.path)
    open_until_copied(mount, "freed")
    run_python(
        READ + f"f = os.open('freed', os.O_RDONLY)\nbefore = read(f)\nos.removexattr('freed', {IMMUTABLE!r})\n"
        "for flags in os.O_RDWR, os.O_WRONLY | os.O_TRUNC:\n"
        "    assert error_of(os.open, 'freed', flags) == 'ETXTBSY'\n"
        "assert error_of(os.truncate, 'freed', 0) == 'ETXTBSY'\n"
        "for _ in range(5):\n"
        "    again = os.open('freed', os.O_RDONLY)\n    assert read(again) == read(f) == before\n    os.close(again)",
        mount.path,
    )
    assert requests.get(f"{cluster.url}fs/freed", timeout=DEADLINE_S).content == data
    run("echo changed > freed; grep changed freed", mount.path)


def test_a_mount_ends_well_while_the_kernel_has_a_copy(cluster: Cluster, make_mount: MakeMount) -> None:
    ending = make_mount(cluster.url, "-o", "ro,passthrough")
    put(cluster, "at-the-end", 20)
    open_until_copied(ending, "at-the-end")
    assert ending.stop() == 0, ending.log.read_text()
