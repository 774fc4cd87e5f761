"""The configuration of an S3 bucket: one record, in the metadata, in a gateway's calls and as JSON.

Each field is one kind of configuration, which S3 gets and sets as a whole. It is None while it is not set. The record
refers to no inode, so it can be applied to a bucket in another cluster.
"""

from __future__ import annotations

import enum
from typing import Annotated, Final

import msgspec

CORS_RULES_MAX: Final = 100
TAGS_MAX: Final = 50


class CorsRule(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """What the pages of some `origins` may request, and which response headers are `exposed` to them."""

    origins: list[str]
    methods: list[str]
    headers: list[str] = []
    exposed: list[str] = []
    max_age_s: Annotated[int, msgspec.Meta(ge=0)] | None = None
    id: str | None = None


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
    policy: str | None = None
    public_access_block: PublicAccessBlock | None = None
    encryption: str | None = None


NO_CONFIG: Final = BucketConfig()
