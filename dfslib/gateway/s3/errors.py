"""S3's error codes, and the one that each DFS error becomes."""

from __future__ import annotations

from typing import Final

from dfslib import errors
from dfslib.errors import DfsError
from dfslib.transfer.body import StalledBody

_STATUSES: Final = {
    403: "AccessDenied AccessForbidden InvalidAccessKeyId RequestTimeTooSkewed SignatureDoesNotMatch",
    404: "NoSuchBucket NoSuchCORSConfiguration NoSuchKey NoSuchTagSet NoSuchUpload NoSuchVersion "
    "NoSuchBucketPolicy NoSuchPublicAccessBlockConfiguration ServerSideEncryptionConfigurationNotFoundError "
    "NoSuchLifecycleConfiguration NoSuchObjectLockConfiguration ObjectLockConfigurationNotFoundError",
    405: "MethodNotAllowed",
    409: "BucketAlreadyExists BucketNotEmpty ConditionalRequestConflict InvalidBucketState KeyConflict",
    411: "MissingContentLength",
    412: "PreconditionFailed",
    416: "InvalidRange",
    500: "InternalError",
    501: "NotImplemented",
    503: "ServiceUnavailable SlowDown",
    507: "InsufficientStorage QuotaExceeded",
}
"""The HTTP status of every code for which it is not 400."""
_STATUS_OF: Final = {code: status for status, codes in _STATUSES.items() for code in codes.split()}

_CODES: Final[dict[type[DfsError], str]] = {
    errors.AccessDenied: "AccessDenied",
    errors.BlockGone: "ServiceUnavailable",
    errors.BucketState: "InvalidBucketState",
    errors.ChecksumMismatch: "BadDigest",
    errors.ConditionFailed: "PreconditionFailed",
    errors.Exists: "KeyConflict",
    errors.Exported: "NotImplemented",
    errors.FileTooLarge: "EntityTooLarge",
    errors.IncompleteBody: "IncompleteBody",
    errors.InUse: "KeyConflict",
    errors.InvalidArgument: "InvalidArgument",
    errors.IsADirectory: "KeyConflict",
    errors.IsDeleteMarker: "MethodNotAllowed",
    errors.LimitReached: "SlowDown",
    errors.MalformedPolicy: "MalformedPolicy",
    errors.NameTooLong: "KeyTooLongError",
    errors.NoObjectLock: "InvalidRequest",
    errors.NoSpace: "InsufficientStorage",
    errors.NoSuchBucket: "NoSuchBucket",
    errors.NoSuchUpload: "NoSuchUpload",
    errors.NoSuchVersion: "NoSuchVersion",
    errors.NotADirectory: "KeyConflict",
    errors.NotEmpty: "BucketNotEmpty",
    errors.NotFound: "NoSuchKey",
    errors.NoToken: "AccessDenied",
    errors.NotPermitted: "AccessDenied",
    errors.NotSupported: "NotImplemented",
    errors.QuotaExceeded: "QuotaExceeded",
    errors.RangeNotSatisfiable: "InvalidRange",
    errors.ReadOnly: "AccessDenied",
    errors.ShortWrite: "ServiceUnavailable",
    errors.Stale: "ServiceUnavailable",
    errors.Unavailable: "ServiceUnavailable",
    errors.UnknownKey: "InvalidAccessKeyId",
    StalledBody: "RequestTimeout",
}


class S3Error(Exception):
    """An error response. `details` are further elements of its body."""

    def __init__(self, code: str, message: str, **details: str) -> None:
        super().__init__(message)
        self.code = code
        self.message = message
        self.details = details
        self.status = _STATUS_OF.get(code, 400)


def s3_error(error: S3Error | DfsError) -> S3Error:
    if isinstance(error, S3Error):
        return error
    code = next((_CODES[kind] for kind in type(error).__mro__ if kind in _CODES), "InternalError")
    return S3Error(code, error.message)


def not_implemented(what: str) -> S3Error:
    return S3Error("NotImplemented", f"DFS does not support {what}")
