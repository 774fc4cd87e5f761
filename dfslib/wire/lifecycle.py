"""A bucket's lifecycle rules: their validation, and the time at which they expire an object, a version or an upload.

As in S3, a period of days ends at the following midnight (UTC), and the earliest of the matching rules decides.
"""

from __future__ import annotations

import enum
from collections.abc import Iterator, Mapping
from datetime import date
from typing import Final

import msgspec

from dfslib.errors import InvalidArgument
from dfslib.model import FILE_SIZE_MAX

DAY_S: Final = 86400
RULES_MAX: Final = 1000
KEPT_VERSIONS_MAX: Final = 100
_BYTES_MAX: Final = 256 << 10
"""For all rules together, as they are stored. Each request for an object of the bucket reads them."""
_DAYS_MAX: Final = 365_000
_ID_MAX: Final = 255
_PREFIX_BYTES_MAX: Final = 1024
_TAGS_MAX: Final = 10
_TAG_LENGTHS: Final = (128, 256)
_EPOCH: Final = date(1970, 1, 1)


class Syntax(enum.StrEnum):
    """The XML element that held a rule's conditions. Terraform waits until it reads back exactly what it wrote."""

    FILTER = "Filter"
    AND = "And"
    PREFIX = "Prefix"


class Rule(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True):
    """One rule. It applies to what has the `prefix`, all `tags`, and a size between `larger_than` and `smaller_than`.

    - `days` or `on_date`: when the current version expires.
    - `noncurrent_days`: when a version expires after it was replaced or deleted, unless it is among the newest
      `noncurrent_kept` noncurrent versions of its key.
    - `delete_markers`: whether a delete marker expires as soon as its key has no other version.
    - `upload_days`: when an unfinished multipart upload is aborted.
    """

    id: str = ""
    enabled: bool = True
    prefix: str | None = None
    tags: dict[str, str] = {}
    larger_than: int | None = None
    smaller_than: int | None = None
    days: int | None = None
    on_date: date | None = None
    noncurrent_days: int | None = None
    noncurrent_kept: int | None = None
    delete_markers: bool | None = None
    upload_days: int | None = None
    syntax: Syntax = Syntax.FILTER

    @property
    def has_sizes(self) -> bool:
        return self.larger_than is not None or self.smaller_than is not None

    def matches(self, size: int, tags: Mapping[str, str]) -> bool:
        """Return whether the conditions other than the prefix hold."""
        return (
            (self.larger_than is None or size > self.larger_than)
            and (self.smaller_than is None or size < self.smaller_than)
            and self.tags.items() <= tags.items()
        )

    def check(self) -> None:
        """Raise InvalidArgument if the rule is not valid."""
        if len(self.id) > _ID_MAX:
            raise InvalidArgument(f"the ID of a lifecycle rule can have at most {_ID_MAX} characters")
        if (fault := next(self._faults(), None)) is not None:
            raise InvalidArgument(f"the lifecycle rule {self.id!r} is not valid: {fault}")

    def _faults(self) -> Iterator[str]:
        ranges = {
            "Days": (self.days, 1, _DAYS_MAX),
            "NoncurrentDays": (self.noncurrent_days, 1, _DAYS_MAX),
            "DaysAfterInitiation": (self.upload_days, 1, _DAYS_MAX),
            "NewerNoncurrentVersions": (self.noncurrent_kept, 0, KEPT_VERSIONS_MAX),
            "ObjectSizeGreaterThan": (self.larger_than, 0, FILE_SIZE_MAX),
            "ObjectSizeLessThan": (self.smaller_than, (self.larger_than or 0) + 1, FILE_SIZE_MAX),
        }
        for name, (value, least, most) in ranges.items():
            if value is not None and not least <= value <= most:
                yield f"{name} must be between {least} and {most}"
        if len((self.prefix or "").encode()) > _PREFIX_BYTES_MAX:
            yield f"its prefix is longer than the {_PREFIX_BYTES_MAX} bytes of a key"
        if len(self.tags) > _TAGS_MAX:
            yield f"it has more than {_TAGS_MAX} tags"
        if not all(0 < len(key) <= _TAG_LENGTHS[0] and len(text) <= _TAG_LENGTHS[1] for key, text in self.tags.items()):
            yield "a tag's key must have 1 to {} characters, and its value up to {}".format(*_TAG_LENGTHS)
        expirations = sum(map(bool, (self.days, self.on_date, self.delete_markers)))
        if expirations > 1:
            yield "its Expiration can have only one of Days, Date and ExpiredObjectDeleteMarker"
        has_other = self.noncurrent_days or self.noncurrent_kept or self.upload_days
        if not (expirations or has_other or self.delete_markers is not None):
            yield "it needs an Expiration, a NoncurrentVersionExpiration or an AbortIncompleteMultipartUpload"
        if (self.delete_markers or self.upload_days) and (self.tags or self.has_sizes):
            yield "delete markers and unfinished uploads can be selected only by prefix, not by tags or size"


class Expiry(msgspec.Struct, frozen=True, array_like=True, gc=False, order=True):
    """The time at which something expires, and the id of the rule that decides so."""

    time_s: int
    rule: str


class Lifecycle(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """A bucket's rules. `transition_minimum` has no effect, and is stored because Terraform reads it back."""

    rules: tuple[Rule, ...]
    transition_minimum: str = ""

    def check(self) -> None:
        """Raise InvalidArgument if the rules are not valid."""
        if not 0 < len(self.rules) <= RULES_MAX or len(msgspec.msgpack.encode(self)) > _BYTES_MAX:
            raise InvalidArgument(f"a bucket can have 1 to {RULES_MAX} lifecycle rules, in {_BYTES_MAX >> 10} KiB")
        ids: set[str] = set()
        for rule in self.rules:
            rule.check()
            if rule.id in ids:
                raise InvalidArgument(f"two lifecycle rules have the ID {rule.id!r}: give each its own")
            ids.add(rule.id)

    def with_ids(self) -> Lifecycle:
        """Return the rules with an id for each that has none."""
        taken = {rule.id for rule in self.rules}
        free = (name for number in range(1, len(self.rules) + 1) if (name := f"rule-{number}") not in taken)
        named = (rule if rule.id else msgspec.structs.replace(rule, id=next(free)) for rule in self.rules)
        return Lifecycle(tuple(named), self.transition_minimum)

    def for_key(self, key: bytes) -> list[Rule]:
        """Return the enabled rules whose prefix a key has."""
        return [rule for rule in self.rules if rule.enabled and key.startswith((rule.prefix or "").encode())]


def after_days(since_ns: int, days: int) -> int:
    """Return the first midnight that is at least `days` after a time, in seconds since the epoch."""
    return (-(-since_ns // (DAY_S * 10**9)) + days) * DAY_S


def current_expiry(rules: list[Rule], since_ns: int, size: int, tags: Mapping[str, str]) -> Expiry | None:
    """Return when a current version that was written at `since_ns` expires. `rules` are those for its key."""
    found = (
        Expiry((rule.on_date - _EPOCH).days * DAY_S if rule.on_date else after_days(since_ns, rule.days or 0), rule.id)
        for rule in rules
        if (rule.days or rule.on_date) and rule.matches(size, tags)
    )
    return min(found, default=None)


def noncurrent_expiry(
    rules: list[Rule], since_ns: int, size: int, tags: Mapping[str, str], newer: int
) -> Expiry | None:
    """Return when a version expires that became noncurrent at `since_ns`, and has `newer` noncurrent ones above it."""
    found = (
        Expiry(after_days(since_ns, rule.noncurrent_days) if rule.noncurrent_days else 0, rule.id)
        for rule in rules
        if (rule.noncurrent_days or rule.noncurrent_kept)
        and newer >= (rule.noncurrent_kept or 0)
        and rule.matches(size, tags)
    )
    return min(found, default=None)


def marker_expiry(rules: list[Rule], since_ns: int) -> Expiry | None:
    """Return when a delete marker expires that is its key's only version. A rule with `days` removes it too."""
    found = (
        Expiry(after_days(since_ns, rule.days) if rule.days else 0, rule.id)
        for rule in rules
        if (rule.delete_markers or rule.days) and not (rule.tags or rule.has_sizes)
    )
    return min(found, default=None)


def upload_expiry(rules: list[Rule], since_ns: int) -> Expiry | None:
    """Return when a multipart upload that began at `since_ns` is aborted."""
    found = (Expiry(after_days(since_ns, rule.upload_days), rule.id) for rule in rules if rule.upload_days)
    return min(found, default=None)
