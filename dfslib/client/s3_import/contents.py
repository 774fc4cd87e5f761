"""Streams the bytes of one version from the source to DFS. Bytes that fail their check never become a version."""

from __future__ import annotations

import contextlib
import hashlib
import re
import time
from base64 import b64encode
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final, TypeVar

from botocore.exceptions import BotoCoreError
from urllib3.exceptions import HTTPError

from dfslib.client.parallel import Stopped, Tally
from dfslib.client.s3_import.listing import Bucket, Version, to_ns
from dfslib.client.s3_import.servers import Answer, Broken, Failed, Refused, headers_of
from dfslib.runtime.backoff import Backoff
from dfslib.wire.objects import NULL_VERSION, PART_BYTES_MAX, PARTS_MAX

T = TypeVar("T")

_ETAG: Final = re.compile(r"[0-9a-f]{32}(?:-([1-9][0-9]{0,4}))?")
_CHECKSUMS: Final = [f"x-amz-checksum-{name}" for name in ("crc32", "crc32c", "crc64nvme", "sha1", "sha256")]
_CHUNK_BYTES: Final = 1 << 20
"""A body up to this size is read before it is sent."""
_PART_BYTES: Final = 256 << 20
_ATTEMPTS: Final = 3


class Changed(Broken):
    """The version was replaced or deleted at the source after it was listed."""

    def __init__(self) -> None:
        super().__init__("it keeps changing at the source")


class Mismatch(Exception):
    """The bytes do not have the expected ETag, but `etag`."""

    def __init__(self, etag: str) -> None:
        super().__init__(etag)
        self.etag = etag


def retrying(action: Callable[[bool], T]) -> T:
    """Call `action`, and again while it raises Broken. Its argument says whether an attempt has failed."""
    backoff = Backoff(0.5, 10.0)
    for attempt in range(_ATTEMPTS - 1):
        with contextlib.suppress(Broken):
            return action(attempt > 0)
        time.sleep(backoff.next_s())
    return action(True)


def read_object(bucket: Bucket, operation: str, version: Version, **parameters: Any) -> Answer:
    """Make a request about a listed version. Raises Changed if that no longer exists, and Failed."""
    try:
        answer = bucket.call(operation, **bucket.address(version), **parameters)
    except Refused as error:
        if error.status == 404:
            raise Changed from error
        raise
    if version.id == NULL_VERSION and "LastModified" in answer and not version.key.endswith("/"):
        # Some servers round the time in the header.
        is_later = abs(to_ns(answer["LastModified"]) - version.time_ns) >= 10**9
        if is_later or (answer.get("ETag", "").strip('"') != version.etag and not is_encrypted(answer)):
            if "Body" in answer:
                answer["Body"].close()
            raise Changed
    return answer


def is_encrypted(answer: Answer) -> bool:
    return "ServerSideEncryption" in answer


def digest_of(bucket: Bucket, version: Version, tally: Tally) -> str:
    """Read a version, and return the SHA-256 of its bytes."""
    digest = hashlib.sha256()
    with contextlib.closing(_Stream(bucket, read_object(bucket, "get_object", version), tally.pace)) as stream:
        while chunk := stream.read(_CHUNK_BYTES):
            digest.update(chunk)
    return digest.hexdigest()


class _Stream:
    """The body of an answer, as a file that computes its MD5. `failure` is what has ended the reading, if anything."""

    def __init__(self, bucket: Bucket, answer: Answer, count: Callable[[int], None]) -> None:
        self._name, self._body, self._count = bucket.server.name, answer["Body"], count
        self.size: int = answer["ContentLength"]
        self.read_bytes = 0
        self.md5 = hashlib.md5(usedforsecurity=False)
        self.failure: Exception | None = None

    def read(self, size: int = _CHUNK_BYTES) -> bytes:
        try:
            try:
                chunk: bytes = self._body.read(size)
            except (BotoCoreError, HTTPError) as error:
                raise Broken(f"the download from {self._name} broke off: {error}") from error
            self.md5.update(chunk)
            self.read_bytes += len(chunk)
            self._count(len(chunk))
        except (Broken, Stopped) as error:
            self.failure = error
            raise
        return chunk

    def close(self) -> None:
        self._body.close()


class Transfer:
    """One attempt to copy a version. `describe` returns the headers for DFS from the source's answer.

    The bytes must have the ETag `expected`, if that is an MD5 or the MD5 of the parts' MD5s.
    """

    def __init__(
        self, source: Bucket, target: Bucket, version: Version, describe: Callable[[Answer], dict[str, str]],
        tally: Tally,
    ) -> None:  # fmt: skip
        self._source, self._target, self._version = source, target, version
        self._describe = describe
        self._tally = tally
        self._count = partial(tally.add, path=f"{source.name}/{version.key}")
        self._counted = 0

    def run(self, original: dict[str, str], expected: str) -> str:
        """Store the version with the headers `original`, and return its ETag in DFS. Raises Mismatch, Failed."""
        try:
            if (count := self._part_count()) or self._version.size > PART_BYTES_MAX:
                return self._in_parts(count, original, expected)
            return self._whole(original, expected)
        except (Failed, Mismatch):
            self._count(-self._counted)
            raise

    def _part_count(self) -> int:
        """Return the number of parts in which the version was uploaded, or 0 if they cannot be read one by one."""
        if (found := _ETAG.fullmatch(self._version.etag)) is None or not found[1]:
            return 0
        try:
            count = read_object(self._source, "head_object", self._version, PartNumber=1).get("PartsCount")
        except Refused:  # if the reason is not the part number, the download fails too, and says why
            return 0
        return int(found[1]) if count == int(found[1]) else 0

    def _whole(self, original: dict[str, str], expected: str) -> str:
        answer = read_object(self._source, "get_object", self._version, Headers={"x-amz-checksum-mode": "ENABLED"})
        with contextlib.closing(_Stream(self._source, answer, self._count)) as stream:
            if stream.size != self._version.size:
                raise Failed(f"the source lists {self._version.size} bytes, but sends {stream.size}")
            sent = headers_of(answer)
            headers = {name: sent[name] for name in _CHECKSUMS if "-" not in sent.get(name, "-")}
            headers |= self._describe(answer) | original
            md5 = expected if _is_checkable(answer, expected) and "-" not in expected else ""
            return self._send(stream, "put_object", md5, Headers=headers)

    def _send(self, stream: _Stream, operation: str, md5: str, **parameters: Any) -> str:
        """Send a stream, which must have this `md5` unless that is empty. Return its MD5."""
        try:
            body: _Stream | bytes = stream
            if stream.size <= _CHUNK_BYTES:
                body = b"".join(iter(stream.read, b""))
                md5 = md5 or stream.md5.hexdigest()
            if md5:
                parameters["ContentMD5"] = b64encode(bytes.fromhex(md5)).decode()
            key, size = self._version.key, stream.size
            etag = self._target.call(operation, Key=key, Body=body, ContentLength=size, **parameters)["ETag"]
            if etag.strip('"') != stream.md5.hexdigest():
                raise Failed("DFS has received other bytes than the source has sent")
        except Failed as error:
            self._count(-stream.read_bytes)
            if stream.failure is not None:  # boto3 reports it as an error of its own connection
                raise stream.failure from None
            if isinstance(error, Refused) and error.code == "BadDigest":
                if md5 and md5 != stream.md5.hexdigest():
                    raise Mismatch(stream.md5.hexdigest()) from error
                raise Broken(str(error)) from error
            raise
        self._counted += stream.size
        return stream.md5.hexdigest()

    def _in_parts(self, count: int, original: dict[str, str], expected: str) -> str:
        """Copy the source's `count` parts, which gives the same ETag, or else parts of one size."""
        version, head = self._version, read_object(self._source, "head_object", self._version)
        part_bytes = max(_PART_BYTES, -(-version.size // PARTS_MAX))
        parts: list[Answer] = []
        with self._upload(self._describe(head)) as upload:
            for number in range(1, (count or -(-version.size // part_bytes)) + 1):
                span = f"bytes={self._counted}-{min(self._counted + part_bytes, version.size) - 1}"
                wanted = {"PartNumber": number} if count else {"Range": span}
                parts.append({"PartNumber": number, "ETag": retrying(partial(self._part, upload, number, wanted))})
            if self._counted != version.size:
                raise Failed(f"the source lists {version.size} bytes, but its parts have {self._counted}")
            digests = b"".join(bytes.fromhex(part["ETag"]) for part in parts)
            etag = f"{hashlib.md5(digests, usedforsecurity=False).hexdigest()}-{len(parts)}"
            if count and _is_checkable(head, expected) and etag != expected:
                raise Mismatch(etag)
            self._target.call(
                "complete_multipart_upload",
                Key=version.key,
                UploadId=upload,
                MultipartUpload={"Parts": parts},
                Headers=original,
            )
        return etag

    def _part(self, upload: str, number: int, wanted: Answer, _is_retry: bool) -> str:
        answer = read_object(self._source, "get_object", self._version, **wanted)
        with contextlib.closing(_Stream(self._source, answer, self._count)) as stream:
            if stream.size and not answer.get("ContentRange", "bytes 0-").startswith(f"bytes {self._counted}-"):
                raise Failed(f"the source has sent the wrong bytes for part {number}")
            return self._send(stream, "upload_part", "", UploadId=upload, PartNumber=number)

    @contextlib.contextmanager
    def _upload(self, headers: dict[str, str]) -> Iterator[str]:
        key = self._version.key
        upload: str = self._target.call("create_multipart_upload", Key=key, Headers=headers)["UploadId"]
        try:
            yield upload
        except BaseException:
            with contextlib.suppress(Failed):  # the next run aborts it, or it expires
                self._target.call("abort_multipart_upload", Key=key, UploadId=upload)
            raise


def _is_checkable(answer: Answer, etag: str) -> bool:
    """Return whether an ETag should follow from the bytes. That of an object under a KMS key does not."""
    return _ETAG.fullmatch(etag) is not None and answer.get("ServerSideEncryption", "AES256") == "AES256"
