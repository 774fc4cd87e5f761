"""Uploads of single local files."""

from __future__ import annotations

import os
import stat

from msgspec.structs import replace

from dfslib.client import special_files
from dfslib.client.bodies import Body
from dfslib.client.operations import Operations, WriteOptions
from dfslib.client.parallel import Tally


def put_file(operations: Operations, local: str, remote: str, options: WriteOptions, tally: Tally) -> int:
    """Upload a file, or what a pipe or device yields. Return the file's size. Raises OSError, Stopped."""
    with special_files.open_special(local, "rb") as source:
        found = os.fstat(source.fileno())
        is_regular = stat.S_ISREG(found.st_mode)
        # A pipe's mode and time say nothing about its content.
        options = replace(options, mtime_ns=found.st_mtime_ns) if is_regular else replace(options, mode=None)
        is_sizeless = is_regular and not found.st_size  # empty, or in /proc
        body = Body(source.read() if is_sizeless else source, lambda count: tally.add(count, local))
        operations.write(remote, body, options)
    if not found.st_size:
        tally.add(0, local)
    return found.st_size
