"""Finds out whether a create or link was applied, when a hard mount has lost the session that sent it.

The binding repeats such a call, which would then fail with EEXIST because of its own first attempt.
"""

from __future__ import annotations

from functools import partial

from msgspec.structs import replace

from dfslib.errors import Exists, NotFound, SessionLost
from dfslib.model import Attr, FileType
from dfslib.peer.session.client import SessionClient
from dfslib.peer.session.deadlines import retrying
from dfslib.vfs.writeback.lost_found import look
from dfslib.wire import session as wire


async def lost_answer(session: SessionClient, request: wire.Operation, error: SessionLost) -> wire.Attributes:
    """Return the answer to a request that failed with `error`, if it has created a name. Otherwise raise that.

    The kernel found the name missing before. A link is recognized by its inode. For a create, the namenode keeps the
    result for ten minutes after the session's end. Later, a new inode counts only in an exclusive volume, because
    another host could have created one like it, and programs use that as a lock.
    """
    if not session.is_hard or not isinstance(request, wire.Link | wire.Create):
        raise error
    found = await retrying(partial(look, session.call, wire.Lookup(request.parent, request.name)))
    if found is None:
        raise error
    if isinstance(request, wire.Create) and not (session.volume is not None and session.volume.is_claimed):
        try:
            again = await retrying(partial(session.ask, replace(request, exclusive=True, repeats=[error.request])))
        except (Exists, NotFound):
            raise error from None
        assert isinstance(again, wire.Attributes)
        return again if request.open else wire.Attributes(found, created=True)
    if not _is_result(found, request):
        raise error
    if isinstance(request, wire.Link) or not request.open:
        return wire.Attributes(found, created=True)
    opened = await retrying(partial(session.call, wire.Open(found.ino, open_mode=request.open_mode)))
    assert isinstance(opened, wire.Attributes)
    return replace(opened, created=True)


def _is_result(found: Attr, request: wire.Create | wire.Link) -> bool:
    if isinstance(request, wire.Link):
        return found.ino == request.ino
    is_unused = found.type is not FileType.FILE or not found.size
    return is_unused and (found.type, found.target) == (request.kind, request.target)
