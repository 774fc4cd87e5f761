"""Whatever happens to files and their blocks, each way of reading them gives the bytes of a plain model.

Every transition is taken in each run, in an order by chance, with files that the kernel reads itself and with others.
"""

from __future__ import annotations

import errno
import mmap
import os
import random
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

import pytest
import requests

from dfslib.client.namenode import HttpNameNode
from tests.cluster.harness.real_cluster import Cluster, MakeCluster, Server, wait_until
from tests.deadline import DEADLINE_S
from tests.mount.real_mount import Mount, run

IMMUTABLE: Final = "trusted.dfs.immutable"
NAMES: Final = ("one", "two")
SIZE: Final = 1_500_000
OLDER_KERNEL: Final = """
import os, runpy, sys
from dfslib.mount.fuse import protocol as fuse_protocol
fuse_protocol.WANTED &= ~fuse_protocol.Init.PASSTHROUGH
sys.argv = sys.argv[2:]
runpy.run_path(sys.argv[0], run_name="__main__")
"""
"""The mount and the kernel agree on what they would with Linux 6.8."""


class Mounts:
    """`here`: its kernel reads immutable files itself; `still`: all files. `far` reads over HTTP. `older` and
    `rootless` read the datanodes' disks, and would have the kernel do it."""

    def __init__(self, url: str, folder: Path) -> None:
        self.here, self.far = Mount(url, folder / "here"), Mount(url, folder / "far")
        self.still, self.older, self.rootless = (
            Mount(url, folder / name, "-o", "ro,passthrough") for name in ("still", "older", "rootless")
        )
        self.far.sockets = "off"
        self.older.command_prefix = [sys.executable, "-c", OLDER_KERNEL]
        self.rootless.command_prefix = ["unshare", "--map-root-user", "--mount"]
        self.visible = [self.here, self.far, self.still, self.older]
        """To this process."""


class Trial:
    def __init__(self, cluster: Cluster, mounts: Mounts, chance: random.Random) -> None:
        self.cluster = cluster
        self.mounts = mounts
        self.chance = chance
        self.files: dict[str, bytes] = {}
        self.fixed: dict[str, int] = {}
        """Immutable files, with a descriptor by which the kernel reads each itself."""

    def compare(self) -> None:
        """Each of these opens of an immutable file is a second one."""
        for name, data in self.files.items():
            for mount in self.mounts.visible:
                with (mount.path / name).open("rb") as file:
                    assert read_anew(file.fileno(), len(data)) == data, (mount.path, name)
                    if data:
                        with mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as mapped:
                            assert mapped[:] == data, (mount.path, name)
                assert (mount.path / name).stat().st_size == len(data), (mount.path, name)
            rootless = self.mounts.rootless
            (model := self.cluster.folder / "model").write_bytes(data)
            enter = ["nsenter", "--user", "--mount", "--preserve-credentials", "--target", str(rootless.pid)]
            run([*enter, "cmp", str(model), str(rootless.path / name)])
        for name, descriptor in self.fixed.items():
            assert read_anew(descriptor, len(self.files[name])) == self.files[name], name

    # What happens to files

    def data(self) -> bytes:
        return self.chance.randbytes(SIZE + self.chance.randrange(9999))

    def upload(self, name: str) -> None:
        """Its block is replaced."""
        data = self.data()
        status = requests.put(f"{self.cluster.url}fs/{name}", data=data, timeout=DEADLINE_S).status_code
        assert (status == 403) == (name in self.fixed), status
        if name not in self.fixed:
            self.files[name] = data

    def expect(self, name: str, change: Callable[[Path], None], after: bytes) -> None:
        """Refused where the file is immutable."""
        refused = None
        try:
            change(self.chance.choice([self.mounts.here, self.mounts.far]).path / name)
            self.files[name] = after
        except OSError as error:
            refused = error.errno
        assert refused in ((errno.EPERM, errno.ETXTBSY) if name in self.fixed else (None,))

    def write(self, name: str) -> None:
        data, at = self.files[name], self.chance.randrange(len(self.files[name]) + 1)

        def change(path: Path) -> None:
            with path.open("r+b") as file:
                file.seek(at)
                file.write(b"written")

        self.expect(name, change, data[:at] + b"written" + data[at + 7 :])

    def write_mapped(self, name: str) -> None:
        data = self.files[name]
        at = self.chance.randrange(len(data))

        def change(path: Path) -> None:
            with path.open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:
                mapped[at] ^= 1
                mapped.flush()

        self.expect(name, change, data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :])

    def append(self, name: str) -> None:
        def change(path: Path) -> None:
            with path.open("ab") as file:
                file.write(b"appended")

        self.expect(name, change, self.files[name] + b"appended")

    def truncate(self, name: str) -> None:
        size = self.chance.randint(1, len(self.files[name]))
        self.expect(name, lambda path: os.truncate(path, size), self.files[name][:size])

    def rename_over(self, name: str) -> None:
        data = self.data()

        def change(path: Path) -> None:
            path.with_name("new").write_bytes(data)
            path.with_name("new").rename(path)

        self.expect(name, change, data)

    def fix(self, name: str) -> None:
        """Make it anew, in one block, and immutable; return when both kernels read it themselves."""
        self.free(name)
        mounts = self.mounts.here, self.mounts.still
        self.upload(name)
        os.setxattr(self.mounts.far.path / name, IMMUTABLE, b"")
        for mount in mounts:
            wait_until(partial(is_read_by_kernel, mount, name), f"the kernel reads {mount.path / name} itself")
        self.fixed[name] = os.open(self.mounts.here.path / name, os.O_RDONLY)

    def free(self, name: str) -> None:
        if name in self.fixed:
            os.close(self.fixed.pop(name))
            os.removexattr(self.mounts.far.path / name, IMMUTABLE)

    def change(self, step: Callable[[str], None], *, is_fixed: bool) -> None:
        name = self.chance.choice(NAMES)
        if not is_fixed:
            self.free(name)
        elif name not in self.fixed:
            self.fix(name)
        step(name)

    # What happens to blocks

    def blocks(self, name: str) -> dict[Server, Path]:
        """Of a file that is one."""
        found = {}
        for server in self.cluster.datanodes:
            for path in Path(server.env["DFS_FS_ROOT"]).glob("blocks/*/*"):
                with suppress(FileNotFoundError), path.open("rb") as file:
                    if file.read(64) == self.files[name][:64]:
                        found[server] = path
        return found

    def harm(self, step: Callable[[str, Server], None]) -> None:
        """To each datanode in turn that has an immutable file, while programs have all files open in all mounts."""
        name = self.chance.choice(NAMES)
        self.fix(name)
        with self.all_open():
            for server in self.blocks(name):
                step(name, server)

    @contextmanager
    def all_open(self) -> Iterator[None]:
        with ExitStack() as stack:
            held = [
                (stack.enter_context((mount.path / name).open("rb")), data)
                for mount in self.mounts.visible
                for name, data in self.files.items()
            ]
            yield
            for file, data in held:
                assert read_anew(file.fileno(), len(data)) == data, file.name

    def quarantine(self, name: str, server: Server) -> None:
        """The block rots, is found out, and is repaired."""
        wait_until(lambda: len(self.blocks(name)) == 2, "it has its copies, and no more")
        if (path := self.blocks(name).get(server)) is None:
            return  # repair has put it elsewhere
        with path.open("r+b") as block:
            block.write(b"rotten")
        self.compare()
        sent_to = requests.get(f"{self.cluster.url}fs/{name}", allow_redirects=False, timeout=DEADLINE_S)
        there = urlsplit(sent_to.headers["Location"])._replace(netloc=urlsplit(server.url).netloc).geturl()
        assert requests.get(there, timeout=DEADLINE_S).content == self.files[name]
        assert any(path.parents[2].glob(f"quarantine/{path.name}.*"))
        self.compare()
        wait_until(lambda: len(self.blocks(name)) == 2, "it is repaired")

    def move(self, name: str, server: Server) -> None:
        with HttpNameNode(self.cluster.url) as dfs:
            dfs.drain(server.url)
            self.compare()
            wait_until(lambda: len(self.blocks(name).keys() - {server}) == 2, "it is moved")
            self.compare()
            dfs.drain(server.url, cancel=True)

    def stop(self, _: str, server: Server) -> None:
        server.stop()
        self.go_on_without(server)

    def kill(self, _: str, server: Server) -> None:
        server.kill()
        self.go_on_without(server)

    def go_on_without(self, server: Server) -> None:
        self.compare()
        server.start()
        wait_until(partial(is_ready, server), f"{server.name} is back")
        self.cluster.wait_alive()


def is_ready(server: Server) -> bool:
    try:
        return requests.get(f"{server.url}/healthz", timeout=DEADLINE_S).ok
    except requests.ConnectionError:
        return False


def read_anew(descriptor: int, size: int) -> bytes:
    """All of a file, and what may lie behind its end; not from the kernel's memory."""
    os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
    return os.pread(descriptor, size + 99, 0)


def is_read_by_kernel(mount: Mount, name: str) -> bool:
    before = mount.bytes_given()
    with (mount.path / name).open("rb") as file:
        read_anew(file.fileno(), SIZE)
    return mount.bytes_given() - before < SIZE // 2


@pytest.mark.usefixtures("room_for_copies")
def test_all_ways_read_the_same_through_every_transition(make_cluster: MakeCluster, tmp_path: Path) -> None:
    seed = random.randrange(1 << 32)
    print(f"seed={seed}")
    cluster = make_cluster(3, DFS_REPLICATION="2")
    mounts = Mounts(cluster.url, tmp_path)
    trial = Trial(cluster, mounts, random.Random(seed))
    changes = trial.upload, trial.write, trial.write_mapped, trial.append, trial.truncate, trial.rename_over
    steps = [partial(trial.change, step, is_fixed=is_fixed) for step in changes for is_fixed in (False, True)]
    steps += [partial(trial.harm, step) for step in (trial.quarantine, trial.move, trial.stop, trial.kill)]
    trial.chance.shuffle(steps)
    with ExitStack() as stack:
        for mount in (*mounts.visible, mounts.rootless):
            stack.callback(mount.clean_up)
            mount.start()
        for name in NAMES:
            stack.callback(trial.free, name)
            trial.upload(name)
        for step in steps:
            print(step.args[0].__name__, step.keywords)
            step()
            trial.compare()
    for mount in mounts.older, mounts.rootless:
        assert "short-circuit reads enabled" in mount.log.read_text()
        assert "passthrough enabled for a file" not in mount.log.read_text()
    assert "passthrough disabled" in mounts.rootless.log.read_text()
