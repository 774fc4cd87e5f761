"""The exception hierarchy of DFS, used from the metadata engine to the command line.

    DfsError
     ├─ a class for each errno that a file operation can fail with (NotFound, Exists, ...)
     ├─ ConditionFailed, RequestIdReused, RangeNotSatisfiable, ChecksumMismatch,
     │  IncompleteBody, UnsupportedMedia                                          HTTP errors
     └─ NotEnoughDatanodes, Unavailable, LimitReached, UnknownNode, ForeignVolume,
        Fenced, Unproven                                                          cluster errors

Each class carries what every boundary needs: the errno for FUSE and `OSError`, the HTTP status, the
code on the wire, and whether the same request may succeed later. Message text is never matched.
"""

from __future__ import annotations

import errno as _errno
import os
from typing import ClassVar, Final, Self

NOTHING_THERE: Final = (_errno.ENOENT, _errno.ENOTDIR, _errno.ELOOP, _errno.ENAMETOOLONG)
"""The errnos of a path that leads to no file."""


class DfsError(Exception):
    """Base class of all DFS errors. `path` is the affected file as the user wrote it, or empty."""

    code: ClassVar[str] = "EIO"
    errno: ClassVar[int] = _errno.EIO
    http_status: ClassVar[int] = 500
    retryable: ClassVar[bool] = False

    def __init__(self, message: str = "", path: str = "") -> None:
        self.message = message or os.strerror(self.errno)
        self.path = path
        super().__init__(self.message)

    def __str__(self) -> str:
        return f"{self.path}: {self.message}" if self.path else self.message

    def again(self) -> Self:
        """Return a copy of this error to raise in another waiter. Reusing one instance would grow its traceback."""
        return type(self)(self.message, self.path)

    def as_os_error(self) -> OSError:
        """Return the OSError that Python raises for the same failure on a local file."""
        if self.path:
            return OSError(self.errno, self.message, self.path)
        return OSError(self.errno, self.message)


class NotFound(DfsError):
    code, errno, http_status = "ENOENT", _errno.ENOENT, 404


class NoSuchBucket(NotFound):
    code = "ENOBUCKET"


class NoSuchUpload(NotFound):
    """The S3 multipart upload has been completed or aborted, or has expired."""

    code = "ENOUPLOAD"


class NoSuchVersion(NotFound):
    """The key in an S3 bucket has no version with this id."""

    code = "ENOVERSION"


class IsDeleteMarker(NotFound):
    """The version with this id is a delete marker, which has neither content nor attributes."""

    code = "EDELETEMARKER"


class NoSuchAddress(DfsError):
    """The server has no such route, as opposed to no such file. The URL is wrong or needs a newer server."""

    code, errno, http_status = "ENOADDRESS", _errno.EINVAL, 404


class Exists(DfsError):
    code, errno, http_status = "EEXIST", _errno.EEXIST, 409


class NotEmpty(DfsError):
    code, errno, http_status = "ENOTEMPTY", _errno.ENOTEMPTY, 409


class IsADirectory(DfsError):
    code, errno, http_status = "EISDIR", _errno.EISDIR, 409


class NotADirectory(DfsError):
    code, errno, http_status = "ENOTDIR", _errno.ENOTDIR, 409


class AccessDenied(DfsError):
    code, errno, http_status = "EACCES", _errno.EACCES, 403


class FactsNeeded(DfsError):
    """A bucket's policy has a condition on the request. The gateway repeats its call with `Caller.facts`."""

    code, errno, http_status = "EFACTS", _errno.EACCES, 403


class UnknownKey(AccessDenied):
    """A gateway's client has an unknown, revoked or expired key or token. Unlike NoToken, it ends no session."""

    code = "ENOACCESSKEY"


class NoToken(DfsError):
    """The request has no token, or an expired or revoked one."""

    code, errno, http_status = "ENOTOKEN", _errno.EACCES, 401


class NotPermitted(DfsError):
    code, errno, http_status = "EPERM", _errno.EPERM, 403


class InvalidArgument(DfsError):
    code, errno, http_status = "EINVAL", _errno.EINVAL, 400


class NoObjectLock(InvalidArgument):
    """The request is about a retention or a legal hold, in an S3 bucket that does not have object lock."""

    code = "ENOOBJECTLOCK"


class BucketState(InvalidArgument):
    """An S3 bucket with object lock must have versioning enabled, and keep both."""

    code = "EBUCKETSTATE"


class NameTooLong(DfsError):
    code, errno, http_status = "ENAMETOOLONG", _errno.ENAMETOOLONG, 400


class TooManySymlinks(DfsError):
    code, errno, http_status = "ELOOP", _errno.ELOOP, 400


class TooManyLinks(DfsError):
    code, errno, http_status = "EMLINK", _errno.EMLINK, 400


class FileTooLarge(DfsError):
    code, errno, http_status = "EFBIG", _errno.EFBIG, 400


class NoAttribute(DfsError):
    """The extended attribute does not exist."""

    code, errno, http_status = "ENODATA", _errno.ENODATA, 404


class Stale(DfsError):
    """The name now refers to a different inode, or the session that opened the file has ended."""

    code, errno, http_status = "ESTALE", _errno.ESTALE, 410


class MalformedPolicy(InvalidArgument):
    """A bucket policy is not valid, or has something that DFS would not enforce."""

    code = "EPOLICY"


class SourceChanged(Stale):
    """The object or part that a gateway wants to copy or read has been replaced since it looked it up."""

    code = "ESOURCE"


class Evicted(DfsError):
    """A version or an automatic snapshot still lists the file, but its data was deleted to free space."""

    code, errno, http_status = "EEVICTED", _errno.EIO, 410


class WouldBlock(DfsError):
    """A file lock cannot be acquired because another owner holds a conflicting one."""

    code, errno, http_status = "EAGAIN", _errno.EAGAIN, 409


class LockLost(DfsError):
    """The write was made under a lock that has been lost, so another client may have held it since."""

    code, errno, http_status = "ELOCKLOST", _errno.EIO, 409


class Deadlock(DfsError):
    """Waiting for this lock would deadlock."""

    code, errno, http_status = "EDEADLK", _errno.EDEADLK, 409


class TooManyLocks(DfsError):
    """The mount has reached its limit of held and pending locks."""

    code, errno, http_status = "ENOLCK", _errno.ENOLCK, 409


class BadHandle(DfsError):
    """No open file has this handle."""

    code, errno, http_status = "EBADF", _errno.EBADF, 400


class NotSupported(DfsError):
    code, errno, http_status = "EOPNOTSUPP", _errno.EOPNOTSUPP, 501


class NoSuchOffset(DfsError):
    """There is no data (SEEK_DATA) or no hole (SEEK_HOLE) at or after this offset; see lseek(2)."""

    code, errno, http_status = "ENXIO", _errno.ENXIO, 416


class Exported(DfsError):
    """The path is inside an export, on another machine's disk, so the namenode cannot perform the operation itself.

    `export` is the export's inode, and `rest` holds the remaining path components below it.
    """

    code, errno, http_status = "EXDEV", _errno.EXDEV, 409
    export: int = 0
    rest: tuple[bytes, ...] = ()


class CrossesProjects(DfsError):
    """A rename or hard link would cross the border of a project."""

    code, errno, http_status = "EXPROJECT", _errno.EXDEV, 409


class CrossesSnapshot(DfsError):
    """A rename or hard link on a mount would lead into or out of a snapshot."""

    code, errno, http_status = "EXSNAPSHOT", _errno.EXDEV, 409


class QuotaExceeded(DfsError):
    """The change does not fit into its project's quota. Unlike NoSpace, it says nothing about any disk."""

    code, errno, http_status = "EDQUOT", _errno.EDQUOT, 507
    project: int = 0


class ReadOnly(DfsError):
    """The export or the mount is read-only."""

    code, errno, http_status = "EROFS", _errno.EROFS, 403


class ExporterAway(DfsError):
    """The exporter that holds the files is unreachable. Not retried, since no other node has them."""

    code, errno, http_status = "EAWAY", _errno.EIO, 503


class InUse(DfsError):
    """The file is open in a way that forbids this operation until it is closed."""

    code, errno, http_status = "ETXTBSY", _errno.ETXTBSY, 409


class VolumeInUse(DfsError):
    """A volume cannot be removed, rolled back or given this access mode, because a host has it mounted."""

    code, errno, http_status = "EVOLUMEINUSE", _errno.EBUSY, 409


class VolumeHeld(DfsError):
    """A volume cannot be mounted yet: another host holds it, or a rollback or clone has not finished."""

    code, errno, http_status = "EVOLUMEHELD", _errno.EBUSY, 409


class VolumeFenced(DfsError):
    """A mount's generation of its volume was revoked, so it must never use the volume again."""

    code, errno, http_status = "EVOLUMEFENCED", _errno.EIO, 410


class BlockGone(DfsError):
    """A block being committed is no longer reserved for this session. Its data must be uploaded again."""

    code, errno, http_status = "EBLOCKGONE", _errno.EIO, 409


class ShortWrite(DfsError):
    """Base class for writes that too few datanodes accepted. `failed` lists the datanodes at fault, if known."""

    failed: tuple[str, ...] = ()


class NoSpace(ShortWrite):
    code, errno, http_status = "ENOSPC", _errno.ENOSPC, 507


class InputOutput(DfsError):
    """No intact replica could be read, or an unexpected failure occurred. Corrupt data is never returned."""

    code = "EIO"


class ConditionFailed(DfsError):
    """`If-Match` or `If-None-Match` did not hold (RFC 9110, 13.1). Nothing has changed."""

    code, errno, http_status = "ECONDITION", _errno.EEXIST, 412


class RequestIdReused(DfsError):
    """This request id was already used for a different request. Nothing has changed."""

    code, errno, http_status = "EREQUESTID", _errno.EINVAL, 422


class RangeNotSatisfiable(DfsError):
    code, errno, http_status = "ERANGE", _errno.EINVAL, 416


class ChecksumMismatch(DfsError):
    """The received data does not match its announced checksum. Nothing was stored."""

    code, errno, http_status = "EBADMSG", _errno.EBADMSG, 400


class IncompleteBody(DfsError):
    """The request body was cut short or stalled. Nothing has changed."""

    code, errno, http_status, retryable = "EINCOMPLETE", _errno.EIO, 400, True


class UnsupportedMedia(DfsError):
    """The request body is in an encoding or media type that the server does not accept, instead of raw bytes."""

    code, errno, http_status = "EMEDIATYPE", _errno.EINVAL, 415


class NotEnoughDatanodes(ShortWrite):
    """Fewer than `DFS_MIN_REPLICAS` datanodes accepted a write, or none can serve a read. Nothing has changed."""

    code, errno, http_status, retryable = "ENODATANODES", _errno.EIO, 503, True


class Unavailable(DfsError):
    """The peer is unreachable, starting or stopping."""

    code, errno, http_status, retryable = "EUNAVAILABLE", _errno.EIO, 503, True


class VersionMismatch(Unavailable):
    """The peer uses another protocol version. Retryable, since one side is probably about to be upgraded."""

    code = "EVERSION"


class RightsChanged(Unavailable):
    """The client's user has lost a right since the request was authenticated. A retry gets the new rights."""

    code = "ERIGHTS"


class NotOpen(Unavailable):
    """A datanode cannot join yet because the namenode has not opened its metadata."""

    code = "ENOTOPEN"


class SessionLost(Unavailable):
    """A mount's session ended during a request, so its outcome is unknown.

    `request` is the id with which to query the outcome (wire.session.Commit.repeats), or "".
    """

    code = "ESESSIONLOST"

    def __init__(self, message: str = "", path: str = "", request: str = "") -> None:
        super().__init__(message, path)
        self.request = request


class TokenRefused(Unavailable):
    """A mount's token has expired or was revoked. New calls fail, and earlier writes wait for a new token."""

    code, errno = "ETOKENREFUSED", _errno.EACCES


class LimitReached(DfsError):
    """The client exceeded a per-client limit of the namenode. Nothing has changed."""

    code, errno, http_status, retryable = "ELIMIT", _errno.EIO, 429, True

    def __init__(self, message: str = "", path: str = "", retry_after_s: int = 1) -> None:
        super().__init__(message, path)
        self.retry_after_s = retry_after_s


class UnknownNode(DfsError):
    """The namenode does not know this datanode (any more): it must join again."""

    code, errno, http_status = "EUNKNOWNNODE", _errno.ESTALE, 410


class ForeignVolume(DfsError):
    """A datanode's volume belongs to another cluster, or is in use by another process."""

    code, errno, http_status = "EFOREIGN", _errno.EPERM, 409


class Fenced(DfsError):
    """This datanode process is fenced off, because another process has joined the cluster with the same datanode id."""

    code, errno, http_status = "EFENCED", _errno.ESTALE, 409


class Unproven(DfsError):
    """A datanode or its namenode failed to prove its identity."""

    code, errno, http_status = "EUNPROVEN", _errno.EACCES, 403


def _tree(cls: type[DfsError]) -> list[type[DfsError]]:
    found = [cls]
    for child in cls.__subclasses__():
        found += _tree(child)
    return found


def error_classes() -> dict[str, type[DfsError]]:
    """Return a map from each error code of the wire protocol to its exception class.

    `EIO` maps to `InputOutput`. A class without a code of its own is sent with the code of its base class.
    """
    return {cls.code: cls for cls in _tree(DfsError) if "code" in vars(cls)}


def from_code(code: str, message: str, path: str = "") -> DfsError:
    """Build the error that a peer sent. An unknown code, from a newer peer, becomes `InputOutput`."""
    return _BY_CODE.get(code, InputOutput)(message, path)


_BY_CODE = error_classes()


def is_fatal(error: BaseException) -> bool:
    """Whether a client's next requests would fail too, because the cluster is unreachable or refuses its token."""
    return isinstance(error, ConnectionError) or isinstance(error.__cause__, NoToken)
