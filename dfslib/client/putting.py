"""Uploads of single local files. Holes are not sent."""

from __future__ import annotations

import os
import stat

from msgspec.structs import replace

from dfslib.client import special_files
from dfslib.client.bodies import Body
from dfslib.client.holes import local_data_ranges, may_be_sparse
from dfslib.client.operations import Operations, WriteOptions
from dfslib.client.parallel import Tally


def put_file(operations: Operations, local: str, remote: str, options: WriteOptions, tally: Tally) -> int:
    """Upload a local file, or the data read from a pipe or device, and return its size.

    Raises OSError, or Stopped if the transfer is cancelled.
    """
    with special_files.open_special(local, "rb") as source:
        found = os.fstat(source.fileno())
        is_regular = stat.S_ISREG(found.st_mode)
        # A pipe's mode and time say nothing about its content.
        options = replace(options, mtime_ns=found.st_mtime_ns) if is_regular else replace(options, mode=None)
        sent_bytes = 0

        def sent(count: int) -> None:
            nonlocal sent_bytes
            sent_bytes += count
            tally.add(count, local)

        if is_regular and not found.st_size:  # empty, or in /proc
            body = Body(source.read(), sent)
        elif is_regular and may_be_sparse(found) and not source.tell():
            ranges = list(local_data_ranges(source.fileno(), found.st_size))
            source.seek(0)
            body = Body(source, sent, found.st_size, ranges)
        else:
            body = Body(source, sent)
        operations.write(remote, body, options)
    if sent_bytes < found.st_size or not found.st_size:
        tally.skip(max(0, found.st_size - sent_bytes), local)
    return found.st_size
