"""Files and symbolic links from one side to the other, several at once: an upload, a download, or copies within DFS."""

from __future__ import annotations

import errno
import functools
import os
import stat
from collections.abc import Callable, Sequence

from dfslib.client.bodies import Sent
from dfslib.client.namenode import HttpNameNode
from dfslib.client.parallel import Tally, run_all
from dfslib.client.results import FileInfo
from dfslib.client.transfers import TransferOptions
from dfslib.client.trees.sides import MODE_BITS, RemoteSide, Side, Status


def carry(
    namenode: HttpNameNode, a: Side, b: Side, found: Sequence[tuple[str, Status]], options: TransferOptions
) -> None:
    """Have B's `path` be what A's is, with its mode and time, for each (path, attributes in A). One side is of DFS."""
    if not isinstance(a, RemoteSide):
        if any(not path and not stat.S_ISLNK(status.st_mode) for path, status in found):  # the top may be a link to it
            options = options._replace(follow_sources=True)
        namenode.upload([(a.place(path), os.fsencode(b.place(path))) for path, _ in found], options)
        return
    known = [(path, info) for path, info in found if isinstance(info, FileInfo)]
    if not isinstance(b, RemoteSide):
        namenode.fetch([(os.fsencode(a.place(path)), b.place(path), info) for path, info in known], options)
        return
    tally = Tally(None, options.rate_bytes_s)
    done = Tally(options.progress)  # by whole files: of most no byte moves
    done.expect(sum(info.size for _, info in known))

    def copy(path: str, info: FileInfo) -> None:
        try:
            _copy(namenode, (a, b), path, info, tally.pace, checked=options.checked)
            options.on_file(a.place(path), info.size)
        except OSError as error:
            options.on_error(error)
        done.add(info.size, a.place(path))

    run_all([functools.partial(copy, path, info) for path, info in known], options.jobs, tally)


def _copy(
    namenode: HttpNameNode, sides: tuple[Side, Side], path: str, info: FileInfo, moved: Sent, *, checked: bool
) -> None:
    a, b = sides
    if info.is_symlink:
        _replace(namenode, b.place(path), lambda place: namenode.symlink(info.target, place))
        return
    made = namenode.copy(a.place(path), b.place(path), moved)
    if checked:
        b.complete(path, info, a.extended(path))
        if a.digest(path, moved) != b.digest(path, moved):
            raise OSError(errno.ESTALE, "not adopted, it was changed meanwhile", a.place(path))
    if made.mode & MODE_BITS != info.mode & MODE_BITS:
        namenode.chmod(b.place(path), info.mode & MODE_BITS)
    # Last of all: by it the next run knows that nothing is left to do.
    namenode.utime(b.place(path), ns=(info.mtime_ns, info.mtime_ns))


def _replace(namenode: HttpNameNode, place: str, make: Callable[[str], object]) -> None:
    try:
        make(place)
    except FileExistsError:
        namenode.unlink(place)
        make(place)
