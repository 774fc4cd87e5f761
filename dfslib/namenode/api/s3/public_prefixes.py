"""Makes a prefix of a bucket readable without a key, through one statement of the bucket's policy."""

from __future__ import annotations

import json
from typing import Any, Final

from dfslib.errors import InvalidArgument, NotFound

SID: Final = "PublicPrefixes"
_EMPTY: Final = '{"Version": "2012-10-17", "Statement": []}'


def directory_prefix(text: str) -> str:
    """Return a prefix that ends in a slash, so that `img` does not publish `img-private`. Raises InvalidArgument."""
    prefix = text.removesuffix("/*").strip("/")
    if any(name in ("", ".", "..") for name in prefix.split("/")) or any(sign in prefix for sign in ("*", "?", "${")):
        raise InvalidArgument(f"the prefix {text!r:.80} must be a directory in the bucket, without wildcards")
    return f"{prefix}/"


def with_prefix(policy: str | None, bucket: str, prefix: str) -> str | None:
    """Return a valid policy with one more public prefix."""
    document, resources = _split(policy)
    return _joined(document, sorted({*resources, _resource(bucket, prefix)}))


def without_prefix(policy: str | None, bucket: str, prefix: str | None) -> str | None:
    """Return a valid policy without one public prefix or all, or None if nothing is left. Raises NotFound."""
    document, resources = _split(policy)
    if prefix is None:
        return _joined(document, []) if resources else policy
    if _resource(bucket, prefix) not in resources:
        raise NotFound(f"{prefix} is not one of its public prefixes: see its policy with `dfs s3 bucket show`", bucket)
    return _joined(document, [one for one in resources if one != _resource(bucket, prefix)])


def _resource(bucket: str, prefix: str) -> str:
    return f"arn:aws:s3:::{bucket}/{prefix}*"


def _statement(resources: list[str]) -> dict[str, Any]:
    return {"Sid": SID, "Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": resources}


def _split(policy: str | None) -> tuple[dict[str, Any], list[str]]:
    """Return a policy without the statement for public prefixes, and the resources of that statement."""
    document: dict[str, Any] = json.loads((policy or _EMPTY).lstrip("\ufeff"))
    statements = document["Statement"] if isinstance(document["Statement"], list) else [document["Statement"]]
    own = [one for one in statements if isinstance(one.get("Resource"), list) and one == _statement(one["Resource"])]
    others = [one for one in statements if one not in own]
    return document | {"Statement": others}, [resource for one in own for resource in one["Resource"]]


def _joined(document: dict[str, Any], resources: list[str]) -> str | None:
    statements = [*document["Statement"], *([_statement(resources)] if resources else [])]
    text = json.dumps(document | {"Statement": statements}, ensure_ascii=False, separators=(",", ":"))
    return text if statements else None
