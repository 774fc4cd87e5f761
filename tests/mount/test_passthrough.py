"""Files that the kernel reads from the disk itself: what programs read, while others change the files."""

from __future__ import annotations

import os
import random
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest
import requests

from dfslib.client.namenode import HttpNameNode
from tests.cluster.real_cluster import LOCAL_SOCKETS, ROOT, Cluster, MakeCluster, wait_until
from tests.deadline import DEADLINE_S
from tests.mount.real_mount import MakeMount, MakeSharedMount, Mount, attempt, run, run_python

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
        return mount.log.read_text().count("the kernel reads a file itself")

    def again() -> bool:
        run(f"head -c 1 {name} > /dev/null", mount.path)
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


def test_a_block_rots_and_is_moved_under_who_reads_it(make_cluster: MakeCluster, make_mount: MakeMount) -> None:
    cluster = make_cluster(3, DFS_REPLICATION="2")
    mounts = [make_mount(cluster.url, "-o", options) for options in ("ro,passthrough", "ro")]
    data = put(cluster, "file", 10)
    open_until_copied(mounts[0], "file")
    roots = {server: Path(server.env["DFS_FS_ROOT"]) for server in cluster.datanodes}
    holders = [server for server, root in roots.items() if any(root.glob("blocks/*/*"))]
    with ExitStack() as stack, HttpNameNode(cluster.url) as dfs:
        held = [stack.enter_context((mount.path / "file").open("rb")).fileno() for mount in mounts]

        def compare() -> None:
            for mount, descriptor in zip(mounts, held, strict=True):
                os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
                assert os.pread(descriptor, SIZE + 1, 0) == (mount.path / "file").read_bytes() == data

        compare()
        with next(roots[holders[0]].glob("blocks/*/*")).open("r+b") as block:
            block.write(b"rotten")
        compare()
        holders[0].stop()
        holders[0].env["DFS_SCRUB_EVERY"] = "0.5"
        holders[0].start()
        wait_until(lambda: any(roots[holders[0]].glob("quarantine/*")), "it is in quarantine")
        compare()
        dfs.drain(holders[1].url)
        others = [root for server, root in roots.items() if server is not holders[1]]
        wait_until(lambda: all(any(root.glob("blocks/*/*")) for root in others), "it is moved")
        holders[1].stop()
        compare()


def test_where_the_kernel_takes_no_files_they_are_read_as_ever(cluster: Cluster, tmp_path: Path) -> None:
    """It takes them from the host's root alone, and not from that of a container with users of its own."""
    data = put(cluster, "refused", 11)
    (tmp_path / "mnt").mkdir()
    script = f"""
        {sys.executable} {ROOT}/dfs.py mount mnt {cluster.url} -o ro,passthrough --log log
        trap 'umount -l mnt' EXIT
        until grep -q 'the kernel reads no files itself' log; do cat mnt/refused > read; done
        cat mnt/refused > read"""
    run(
        ["unshare", "--map-root-user", "--mount", "sh", "-ec", script],
        tmp_path,
        DEADLINE_S,
        DFS_LOCAL_SOCKET=str(LOCAL_SOCKETS),
    )
    assert (tmp_path / "read").read_bytes() == data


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


def test_files_are_the_same_in_all_mounts_whatever_happens_to_them(
    cluster: Cluster, mount: Mount, make_shared_mount: MakeSharedMount
) -> None:
    """One of the mounts has no datanode beside it, and so reads as ever."""
    seed = random.randrange(1 << 32)
    print(f"seed={seed}")
    plain = make_shared_mount()
    plain.stop()
    plain.sockets = "off"
    plain.start()
    words = [cluster.url, str(mount.path), str(plain.path), str(mount.log), str(seed)]
    print(run([sys.executable, str(Path(__file__).with_name("changing_files.py")), *words]))
