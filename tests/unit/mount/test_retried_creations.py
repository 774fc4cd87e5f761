"""The kernel retries a call once after ESTALE, so all of its requests must be recognized as coming from one thread."""

import os
import stat

import pytest

from dfslib.errors import NotFound, Stale
from dfslib.model import ROOT
from dfslib.mount.fuse import protocol as fuse
from dfslib.mount.fuse.protocol import Op
from dfslib.mount.fuse.requests import KernelRequest, Owners, Requests
from dfslib.vfs.cache import dentries
from tests.deadline import DEADLINE_S
from tests.unit.vfs.test_read_leases import PROGRAM, with_two_mounts


@pytest.mark.parametrize("umask", [0, 0o022])
def test_an_open_that_was_refused_creates_the_file_in_its_retry(umask, monkeypatch):
    """The working directory was renamed on another host, and the file in it removed."""
    monkeypatch.setattr(dentries, "SETTLING_S", DEADLINE_S)

    async def run(namenode, one, other):
        directory = (await one.mkdir(PROGRAM, ROOT, b"d", 0o755)).ino
        file = await one.mknod(PROGRAM, directory, b"f", 0o644, 0)
        await other.unlink(PROGRAM, directory, b"f")
        await other.rename(PROGRAM, ROOT, b"d", ROOT, b"e", 0)

        def send(op, node, data):
            return Requests(one, Owners()).handle(KernelRequest(op, 1, node, PROGRAM, memoryview(data)))

        with pytest.raises(Stale):
            await send(Op.OPEN, file.ino, fuse.TWO.pack(os.O_WRONLY, 0))
        with pytest.raises(NotFound):
            await send(Op.LOOKUP, directory, b"f\0")
        await send(Op.CREATE, directory, fuse.FOUR.pack(os.O_WRONLY, stat.S_IFREG | 0o666, umask, 0) + b"f\0")
        assert (await other.lookup(PROGRAM, directory, b"f")).mode == 0o666 & ~umask

    with_two_mounts(run)
