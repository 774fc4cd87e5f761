"""What the mount answers to the kernel's INIT request, on other kernels and with other page sizes."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path
from unittest.mock import Mock

import pytest

from dfslib.cli import mount
from dfslib.mount.fuse import protocol as fuse
from dfslib.mount.fuse.linux_binding import LinuxBinding
from dfslib.mount.fuse.mounting import MountOptions
from dfslib.mount.fuse.notify import Device
from dfslib.mount.fuse.protocol import Init, Op
from dfslib.mount.fuse.requests import Owners
from dfslib.runtime.system import SYSTEM


def negotiate(kernel_minor, max_minor=None):
    """Offer every flag. Return the agreed minor version, the flags, max_pages, and whether dentries can expire."""

    async def run():
        filesystem = Mock()
        binding = LinuxBinding(filesystem, Path("/mnt"), MountOptions("dfs", max_minor=max_minor), Owners(), SYSTEM)
        reading, writing = os.pipe()
        binding._open_device = Device(writing)
        offered = sum(Init)
        body = fuse.INIT_IN_EXT.pack(fuse.MAJOR, kernel_minor, 0, offered & 0xFFFFFFFF, offered >> 32)
        binding.take(memoryview(fuse.IN_HEADER.pack(fuse.IN_HEADER.size + len(body), Op.INIT, 1, *[0] * 6) + body))
        reply = fuse.INIT_OUT.unpack_from(os.read(reading, 4096), fuse.OUT_HEADER.size)
        (notifier,) = filesystem.attach.call_args.args
        notifier.close()
        os.close(reading)
        return reply[1], Init(reply[3] | reply[10] << 32), reply[8], notifier.can_expire

    return asyncio.run(run())


@pytest.mark.parametrize(
    ("kernel_minor", "max_minor", "used"), [(47, 31, 31), (47, 37, 37), (47, 41, 41), (38, 41, 38), (47, None, 45)]
)
def test_the_cap_lowers_the_version_and_its_flags(kernel_minor, max_minor, used):
    minor, flags, _, can_expire = negotiate(kernel_minor, max_minor)
    assert minor == used
    assert can_expire == (used >= 38)
    assert (Init.HANDLE_KILLPRIV_V2 in flags) == (Init.INIT_EXT in flags) == (used > 31)
    assert (Init.HAS_SYNCFS in flags) == (max_minor is None)


@pytest.mark.parametrize(("page_bytes", "pages"), [(4096, 256), (16384, 64), (65536, 16)])
def test_a_request_has_at_most_one_mebibyte_whatever_the_page_size(monkeypatch, page_bytes, pages):
    monkeypatch.setattr("mmap.PAGESIZE", page_bytes)
    assert negotiate(45)[2] == pages


def test_a_malformed_cap_is_a_usage_error(monkeypatch):
    monkeypatch.setenv("DFS_FUSE_MINOR", "30")
    with pytest.raises(ValueError, match="DFS_FUSE_MINOR='30'"):
        mount.parse_settings(mount.build_parser().parse_args(["/mnt", "localhost"]))
