"""The configuration of an S3 bucket: one record, in the metadata, in a gateway's calls and as JSON.

Each field is one kind of configuration, which S3 gets and sets as a whole. It is None while it is not set. The record
refers to no inode, so it can be applied to a bucket in another cluster.
"""

from __future__ import annotations

import enum
from typing import Annotated, Final

import msgspec

from dfslib.errors import InvalidArgument
from dfslib.wire.lifecycle import Lifecycle
from dfslib.wire.object_lock import LockConfiguration

_CORS_METHODS: Final = ("DELETE", "GET", "HEAD", "POST", "PUT")
CORS_RULES_MAX: Final = 100
TAGS_MAX: Final = 50
_TAG_LENGTHS: Final = (128, 256)
POLICY_BYTES_MAX: Final = 20 << 10
"""As in S3. Every statement is evaluated for each request to the bucket."""
AES256: Final = "AES256"
NOT_ENCRYPTED: Final = (
    "DFS does not encrypt objects itself, and the administrator has not declared that the servers' disks are "
    "encrypted: if they are, set DFS_ENCRYPTED_DISKS=true for the namenodes and gateways, or else ask for no encryption"
)


class CorsRule(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """What the pages of some `origins` may request, and which response headers are `exposed` to them."""

    origins: list[str]
    methods: list[str]
    headers: list[str] = []
    exposed: list[str] = []
    max_age_s: Annotated[int, msgspec.Meta(ge=0)] | None = None
    id: str | None = None

    def check(self) -> None:
        """Raise InvalidArgument if the rule is not valid."""
        if not self.origins or not self.methods or not set(self.methods) <= set(_CORS_METHODS):
            raise InvalidArgument(f"a CORS rule needs an origin, and methods from {', '.join(_CORS_METHODS)}")
        texts = self.origins + self.headers + self.exposed
        if not all(text.isascii() and text.isprintable() and text.count("*") <= 1 for text in texts):
            raise InvalidArgument("origins and header names must be ASCII, with at most one *")


def check_tags(tags: dict[str, str]) -> None:
    """Raise InvalidArgument if the key or the value of a tag is too long."""
    if not all(0 < len(key) <= _TAG_LENGTHS[0] and len(value) <= _TAG_LENGTHS[1] for key, value in tags.items()):
        raise InvalidArgument("a tag's key must have 1 to {} characters, and its value up to {}".format(*_TAG_LENGTHS))


class PublicAccessBlock(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Whether new public ACLs and policies are refused (`block_`), and whether existing ones have no effect."""

    block_public_acls: bool = False
    ignore_public_acls: bool = False
    block_public_policy: bool = False
    restrict_public_buckets: bool = False


class Versioning(enum.StrEnum):
    """Whether new versions get ids of their own, or replace the null version. It cannot be turned off again."""

    ENABLED = "Enabled"
    SUSPENDED = "Suspended"


class BucketConfig(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True):
    """A bucket's configuration. `policy` is JSON text, as it was sent. `encryption` is the default algorithm."""

    cors: Annotated[list[CorsRule], msgspec.Meta(min_length=1, max_length=CORS_RULES_MAX)] | None = None
    tags: Annotated[dict[str, str], msgspec.Meta(max_length=TAGS_MAX)] | None = None

    versioning: Versioning | None = None
    object_lock: LockConfiguration | None = None
    lifecycle: Lifecycle | None = None
    policy: str | None = None
    public_access_block: PublicAccessBlock | None = None
    encryption: str | None = None


NO_CONFIG: Final = BucketConfig()
