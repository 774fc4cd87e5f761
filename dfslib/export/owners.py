"""Ownership of files that clients create on a non-root exporter, which cannot chown them.

On disk they belong to the exporter. An extended attribute records the creator, as with `rsync --fake-super`, and
clients see that owner. The IDs are in the attribute's name, because names can be listed regardless of the file's mode.
Symlinks and FIFOs cannot have the attribute (xattr(7)), so they take their directory's owner.
"""

from __future__ import annotations

import errno
import os
import re
from typing import Final, NamedTuple

from dfslib.model import FileType

NOTED: Final = (FileType.FILE, FileType.DIRECTORY)
PREFIX: Final = "user.dfs.owner."
"""Clients can neither see nor set attributes with this prefix."""
_NAME: Final = re.compile(rf"{re.escape(PREFIX)}([0-9]{{1,10}})\.([0-9]{{1,10}})")


class Owner(NamedTuple):
    uid: int
    gid: int


def noted_owner(at: str, *, follow: bool = True) -> Owner | None:
    """Return the recorded owner, or None if there is none or it is unreadable; the on-disk owner then applies."""
    try:
        names = os.listxattr(at, follow_symlinks=follow)
    except OSError:
        return None
    return next((Owner(int(found[1]), int(found[2])) for name in names if (found := _NAME.fullmatch(name))), None)


def note_owner(at: str, owner: Owner) -> None:
    """Record the owner, replacing any earlier one. Does nothing without xattr support. Raises OSError."""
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
