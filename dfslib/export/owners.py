"""Whose a file is that somebody else has made, where the exporter is not root and cannot give it away.

On the disk it belongs to who exports. An extended attribute names its maker, as with `rsync --fake-super`, and others
are told that. The numbers are in the attribute's name, because names can be listed whatever the file's mode is.
Symbolic links and FIFOs cannot have one (xattr(7)): they belong to whom their directory does.
"""

from __future__ import annotations

import errno
import os
import re
from typing import Final, NamedTuple

from dfslib.model import FileType

NOTED: Final = (FileType.FILE, FileType.DIRECTORY)
PREFIX: Final = "user.dfs.owner."
"""Others neither see nor set attributes that begin so."""
_NAME: Final = re.compile(rf"{re.escape(PREFIX)}([0-9]{{1,10}})\.([0-9]{{1,10}})")


class Owner(NamedTuple):
    uid: int
    gid: int


def noted_owner(at: str, *, follow: bool = True) -> Owner | None:
    """None where nobody is noted, or that cannot be told: then it is as the disk says."""
    try:
        names = os.listxattr(at, follow_symlinks=follow)
    except OSError:
        return None
    return next((Owner(int(found[1]), int(found[2])) for name in names if (found := _NAME.fullmatch(name))), None)


def note_owner(at: str, owner: Owner) -> None:
    """In the place of another one who is noted; nothing where the disk has no such attributes. Raises OSError."""
    before = noted_owner(at)
    try:
        os.setxattr(at, _name(owner), b"")
    except OSError as error:
        if error.errno != errno.ENOTSUP:
            raise
    if before is not None and before != owner:
        os.removexattr(at, _name(before))


def _name(owner: Owner) -> str:
    return f"{PREFIX}{owner.uid}.{owner.gid}"
