"""Copies, compares and updates single versions, with their headers, tags, ACL and lock."""

from __future__ import annotations

import time
from collections.abc import Callable
from datetime import datetime
from typing import Final, NamedTuple
from urllib.parse import quote, urlencode

from dfslib.client.parallel import Tally
from dfslib.client.s3_import.contents import Mismatch, Transfer, digest_of, is_encrypted, read_object
from dfslib.client.s3_import.listing import Bucket, Version, to_ns
from dfslib.client.s3_import.servers import Answer, Broken, Failed, Refused, headers_of
from dfslib.wire.objects import CONTENT_HEADERS, ORIGINAL_ID_HEADER, ORIGINAL_TIME_HEADER

_USER: Final = "x-amz-meta-"
_ALL_USERS: Final = "http://acs.amazonaws.com/groups/global/AllUsers"
_ENDING_S: Final = 60
"""Retention that ends this soon counts as over, because DFS refuses a date in the past."""


class Features(NamedTuple):
    """Whether the source's objects can have locks and ACLs, and whether encrypted ones may be stored unencrypted."""

    has_locks: bool
    has_acls: bool
    decrypt: bool


class Retention(NamedTuple):
    mode: str
    until: datetime

    def is_within(self, other: Retention | None) -> bool:
        """Return whether `other` protects a version at least as long and as strictly."""
        if other is None or to_ns(other.until) // 10**9 < to_ns(self.until) // 10**9:
            return False
        return other.mode in (self.mode, "COMPLIANCE")


class Details(NamedTuple):
    """What a version has besides its bytes. `lost` describes what DFS cannot store."""

    headers: dict[str, str]
    tags: dict[str, str]
    retention: Retention | None
    is_held: bool
    is_public: bool = False
    lost: tuple[str, ...] = ()


class Objects:
    """The versions of one bucket and its copy. `note` gets remarks that are no failures."""

    def __init__(
        self, source: Bucket, target: Bucket, features: Features, tally: Tally, note: Callable[[str, Version], None]
    ) -> None:
        self.source, self.target = source, target
        self._features = features
        self._tally = tally
        self._note = note

    def copy(self, version: Version) -> list[str]:
        """Make a version the newest of its key in DFS, and read it back. Return what is missing. Raises Failed."""
        original = {ORIGINAL_ID_HEADER: version.id, ORIGINAL_TIME_HEADER: str(version.time_ns)}
        if version.is_marker:
            self.target.call("delete_object", Key=version.key, Headers=original)
            return []
        details: list[Details] = []

        def describe(answer: Answer) -> dict[str, str]:
            details.append(self._at_source(version, answer))
            return _as_headers(details[-1], is_encrypted=is_encrypted(answer) and not self._features.decrypt)

        def transfer(expected: str) -> str:
            return Transfer(self.source, self.target, version, describe, self._tally).run(original, expected)

        try:
            etag = transfer(version.etag)
        except Mismatch as first:  # the bytes are right if a second download gives the same
            try:
                etag = transfer(first.etag)
            except Mismatch:
                raise Broken("the source sends different bytes each time") from None
            if etag != version.etag:
                self._note("has bytes that do not match the source's ETag, in two downloads", version)
        if etag != version.etag:
            self._note("has a new ETag", version)
        return self._verify(version._replace(etag=etag), details[-1])

    def _verify(self, version: Version, wanted: Details) -> list[str]:
        answer = self.target.call("head_object", **self.target.address(version))
        facts = {
            "size": answer["ContentLength"] == version.size,
            "ETag": answer["ETag"].strip('"') == version.etag,
            "time": version.key.endswith("/") or to_ns(answer["LastModified"]) // 10**9 == version.time_s,
        }
        wrong = [name for name, is_right in facts.items() if not is_right]
        wrong += _differences(wanted, self._in_dfs(version, answer))
        return [*wanted.lost, *([f"the copy has another {' and '.join(wrong)}"] if wrong else [])]

    def have_same_bytes(self, version: Version, copy: Version) -> bool:
        return digest_of(self.source, version, self._tally) == digest_of(self.target, copy, self._tally)

    def compare(self, version: Version, copy: Version) -> tuple[Details, list[str]]:
        """Return the details of a version at the source, and the names of those that its copy lacks."""
        wanted = self._at_source(version, read_object(self.source, "head_object", version))
        found = self._in_dfs(copy, self.target.call("head_object", **self.target.address(copy)))
        differences = _differences(wanted, found)
        if self._features.has_acls and wanted.is_public != self._acl(self.target, copy)[0]:
            differences.append("ACL")
        if found.is_held and not wanted.is_held:
            self._note("has a legal hold only in DFS", version)
        return wanted, differences

    def update(self, copy: Version, wanted: Details, differences: list[str]) -> None:
        """Give a copy the tags, lock and ACL that it lacks. A lock is never weakened."""
        address = self.target.address(copy)
        if "tag set" in differences:
            tags = [{"Key": key, "Value": value} for key, value in wanted.tags.items()]
            self.target.call("put_object_tagging", **address, Tagging={"TagSet": tags})
        if "retention" in differences and wanted.retention is not None:
            retention = {"Mode": wanted.retention.mode, "RetainUntilDate": wanted.retention.until}
            # The bypass lets governance mode become compliance mode.
            bypass = wanted.retention.mode == "COMPLIANCE"
            self.target.call("put_object_retention", **address, Retention=retention, BypassGovernanceRetention=bypass)
        if "legal hold" in differences:
            self.target.call("put_object_legal_hold", **address, LegalHold={"Status": "ON"})
        if "ACL" in differences:
            self.target.call("put_object_acl", **address, ACL="public-read" if wanted.is_public else "private")

    def _at_source(self, version: Version, answer: Answer) -> Details:
        """Return a version's details. An answer omits tags and locks that the key may not read, so ask for them."""
        source, address, headers = self.source, self.source.address(version), headers_of(answer)
        retention, is_held = _lock_in(answer)
        try:
            tags = _tags_in(source.find("get_object_tagging", **address))
            if self._features.has_locks and retention is None:
                found = (source.find("get_object_retention", **address) or {}).get("Retention", {})
                retention = _retention(found.get("Mode"), found.get("RetainUntilDate"))
            if self._features.has_locks and "ObjectLockLegalHoldStatus" not in answer:
                hold = source.find("get_object_legal_hold", **address) or {}
                is_held = hold.get("LegalHold", {}).get("Status") == "ON"
            is_public, has_grants = self._acl(source, version) if self._features.has_acls else (False, False)
        except Refused as error:
            kind = Broken if error.status == 404 else Failed
            raise kind(f"cannot read its tags, lock or ACL: {error}") from error
        lost = {
            "the grants of its ACL are not copied": has_grants,
            "its website redirect is not copied": "x-amz-website-redirect-location" in headers,
            "the source cannot send all of its metadata": "x-amz-missing-meta" in headers,
        }
        return Details(_stored(headers), tags, retention, is_held, is_public, tuple(filter(lost.get, lost)))

    def _in_dfs(self, version: Version, answer: Answer) -> Details:
        headers = headers_of(answer)
        has_tags = "x-amz-tagging-count" in headers
        tagging = self.target.call("get_object_tagging", **self.target.address(version)) if has_tags else None
        return Details(_stored(headers), _tags_in(tagging), *_lock_in(answer))

    def _acl(self, bucket: Bucket, version: Version) -> tuple[bool, bool]:
        return read_acl(bucket.find("get_object_acl", **bucket.address(version)))


def read_acl(acl: Answer | None) -> tuple[bool, bool]:
    """Return whether an ACL lets everyone read, and whether it grants anything else to others than the owner."""
    owner = (acl or {}).get("Owner", {}).get("ID") or ""
    grants = {
        (one["Grantee"].get("ID") or one["Grantee"].get("URI") or one["Grantee"].get("EmailAddress"), one["Permission"])
        for one in (acl or {}).get("Grants", ())
    }
    others = {grant for grant in grants if grant[0] and grant[0] != owner}
    return (_ALL_USERS, "READ") in others, bool(others - {(_ALL_USERS, "READ")})


def _stored(headers: dict[str, str]) -> dict[str, str]:
    stored = {name: value for name, value in headers.items() if name in CONTENT_HEADERS or name.startswith(_USER)}
    encodings = [one for one in stored.pop("content-encoding", "").split(",") if one.strip() not in ("", "aws-chunked")]
    return stored | ({"content-encoding": ",".join(encodings).strip()} if encodings else {})


def _tags_in(answer: Answer | None) -> dict[str, str]:
    return {tag["Key"]: tag["Value"] for tag in (answer or {}).get("TagSet", ())}


def _retention(mode: str | None, until: datetime | None) -> Retention | None:
    if not mode or until is None or until.timestamp() < time.time() + _ENDING_S:
        return None
    return Retention(mode, until)


def _lock_in(answer: Answer) -> tuple[Retention | None, bool]:
    retention = _retention(answer.get("ObjectLockMode"), answer.get("ObjectLockRetainUntilDate"))
    return retention, answer.get("ObjectLockLegalHoldStatus") == "ON"


def _as_headers(details: Details, *, is_encrypted: bool) -> dict[str, str]:
    headers = dict(details.headers)
    if details.tags:
        headers["x-amz-tagging"] = urlencode(details.tags, quote_via=quote)
    if details.retention is not None:
        headers["x-amz-object-lock-mode"] = details.retention.mode
        headers["x-amz-object-lock-retain-until-date"] = details.retention.until.isoformat().replace("+00:00", "Z")
    if details.is_held:
        headers["x-amz-object-lock-legal-hold"] = "ON"
    if details.is_public:
        headers["x-amz-acl"] = "public-read"
    if is_encrypted:  # DFS refuses this unless its disks are declared to be encrypted
        headers["x-amz-server-side-encryption"] = "AES256"
    return headers


def _differences(wanted: Details, found: Details) -> list[str]:
    """Name the details that a copy lacks. DFS encodes values that are not ASCII, and adds a missing content type."""
    has_headers = found.headers.keys() - {"content-type"} <= wanted.headers.keys() and all(
        name in found.headers and (found.headers[name] == value or not value.isascii())
        for name, value in wanted.headers.items()
    )
    facts = {
        "set of headers": has_headers,
        "tag set": wanted.tags == found.tags,
        "retention": wanted.retention is None or wanted.retention.is_within(found.retention),
        "legal hold": found.is_held or not wanted.is_held,
    }
    return [name for name, is_right in facts.items() if not is_right]
