"""The methods of `HttpNameNode` for S3 buckets, and their requests."""

from __future__ import annotations

import errno
from collections.abc import Mapping
from typing import Any

import msgspec

from dfslib.client import remote_paths
from dfslib.client.administration import admin_request
from dfslib.client.bodies import Body
from dfslib.client.operations import query
from dfslib.client.remote_paths import RemotePath
from dfslib.client.results import BucketDetails, BucketInfo, result_of
from dfslib.client.transport import GONE, HttpRequest, Repeat, Transport
from dfslib.wire import routes
from dfslib.wire.buckets import NAME_RULE, is_bucket_name


class Buckets:
    """The methods of `HttpNameNode` for S3 buckets. A bucket that does not exist raises FileNotFoundError."""

    def __init__(self, transport: Transport) -> None:
        self.transport = transport

    def buckets(self) -> list[BucketInfo]:
        """List the S3 buckets in name order."""
        found: list[BucketInfo] = []
        after = None
        while True:
            page = self.transport.call(admin_request("GET", routes.S3_BUCKETS, query(after=after)), dict)
            found += result_of(page["buckets"], list[BucketInfo])
            if (after := page.get("next")) is None:
                return found

    def bucket(self, name: str) -> BucketDetails:
        """Return a bucket with its configuration."""
        return self.transport.call(_request("GET", name), BucketDetails)

    def create_bucket(self, name: str, **settings: Any) -> BucketDetails:
        """Create a bucket with the `settings` of `configure_bucket`. Raises FileExistsError."""
        return self.transport.call(_request("PUT", name, settings), BucketDetails)

    def configure_bucket(self, name: str, **settings: Any) -> BucketDetails:
        """Replace these settings of a bucket, all or none of them, and keep the others. None removes a setting.

        For example `versioning="Enabled"`, `tags={"team": "web"}` or `lifecycle={"rules": [{"days": 30}]}`. A `policy`
        is JSON text or a dictionary. Raises OSError(EINVAL) for a setting that is unknown or not valid.
        """
        return self.transport.call(_request("PATCH", name, settings), BucketDetails)

    def remove_bucket(self, name: str) -> None:
        """Remove a bucket. Raises OSError(ENOTEMPTY) if it has objects or versions."""
        self.transport.send(_request("DELETE", name))

    def link_bucket(self, name: str, path: RemotePath) -> BucketInfo:
        """Serve an existing directory as the S3 bucket `name`. Raises FileExistsError if the name is in use."""
        text = query(bucket=name, path=remote_paths.absolute(path))
        return self.transport.call(admin_request("PUT", routes.S3_BUCKETS, text, f"{name} -> {path!s}"), BucketInfo)

    def unlink_bucket(self, name: str) -> None:
        """Remove the name of a linked bucket. Its directory and files stay."""
        self.transport.send(admin_request("DELETE", routes.S3_BUCKETS, query(bucket=name), name, done_codes=GONE))

    def set_bucket_public(self, name: str, public: bool = True, *, prefix: str | None = None) -> BucketInfo:
        """Let anyone list and read the world-readable files of a bucket without a key, or with `public=False` end that.

        With a `prefix`, anyone may read but not list what is in that directory of the bucket. This edits the bucket's
        policy. `public=False` without a prefix also ends all public prefixes.
        """
        if prefix == "":
            raise OSError(errno.EINVAL, "the prefix is empty: leave it out for the whole bucket", name)
        text = query(bucket=name, public="true" if public else "false", prefix=prefix)
        return self.transport.call(admin_request("POST", routes.S3_BUCKETS, text, name), BucketInfo)


def _request(method: str, name: str, settings: Mapping[str, Any] | None = None) -> HttpRequest:
    if not is_bucket_name(name):  # a name such as `..` would lead to another route
        raise OSError(errno.EINVAL, NAME_RULE, name)
    fields: dict[str, Any] = {} if method == "GET" else {"repeat": Repeat.ONCE}
    if settings is not None:
        if isinstance(settings.get("policy"), Mapping):
            settings = {**settings, "policy": msgspec.json.encode(settings["policy"]).decode()}
        fields |= {"body": Body(msgspec.json.encode(settings)), "headers": {"Content-Type": "application/json"}}
    return admin_request(method, f"{routes.S3_BUCKETS}/{name}", name=name, **fields)
