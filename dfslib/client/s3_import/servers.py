"""The two S3 servers of an import, and their errors."""

from __future__ import annotations

import contextlib
import errno
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any, Final, Protocol
from urllib.parse import urlsplit

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError, ParamValidationError
from botocore.parsers import ResponseParserError

from dfslib.client.results import BucketDetails, ClusterStatus, NewS3Key
from dfslib.runtime.tls import ClientTls
from dfslib.server_urls import server_url
from dfslib.wire.buckets import ADMIN_KEY_TTL_MAX_S

Answer = dict[str, Any]

_ATTEMPTS: Final = 4
_CONNECT_S: Final = 10
_READ_S: Final = 120
_FULL: Final = {"InsufficientStorage": errno.ENOSPC, "QuotaExceeded": errno.EDQUOT}


class Cluster(Protocol):
    """What an import needs of `HttpNameNode`."""

    @property
    def url(self) -> str: ...
    def status(self) -> ClusterStatus: ...
    def bucket(self, name: str) -> BucketDetails: ...
    def create_s3_key(self, path: str, rights: str, *, ttl_s: int, name: str) -> NewS3Key: ...
    def revoke_token(self, token_id: str) -> object: ...
    def listxattr(self, path: str) -> list[str]: ...
    def getxattr(self, path: str, name: str) -> bytes: ...
    def setxattr(self, path: str, name: str, value: bytes) -> None: ...


class Failed(Exception):
    """A request, or a step of the import, has failed. The text says why."""


class Broken(Failed):
    """A server did not answer, or had an error of its own. Another attempt may succeed."""


class Refused(Failed):
    """A server has refused a request, with an HTTP `status` and an S3 error `code`."""

    def __init__(self, server: Server, status: int, code: str, message: str) -> None:
        super().__init__(f"{server.name} answered {code}: {message}")
        self.server, self.status, self.code = server, status, code

    @property
    def is_unsupported(self) -> bool:
        return self.status == 501 or self.code in ("NotImplemented", "MethodNotAllowed")


class Server:
    """An S3 server, as `name` in messages. Thread-safe.

    A request can have further `Headers`. An answer that is not a stream has its body in `Document`.
    """

    def __init__(self, name: str, url: str, **client: Any) -> None:
        self.name, self.url = name, url
        self._arguments = client
        self._clients: list[Any] = []

    def sign_with(self, access_key: str, secret_key: str, session_token: str | None = None) -> None:
        """Use this key for all later requests. Raises ValueError if boto3's own configuration is not valid."""
        arguments = dict(self._arguments)
        config = Config(
            signature_version="s3v4",
            s3={"addressing_style": "path", "payload_signing_enabled": False},  # Content-MD5 protects a body
            request_checksum_calculation="when_required",
            response_checksum_validation="when_required",
            retries={"mode": "standard", "total_max_attempts": _ATTEMPTS},
            connect_timeout=_CONNECT_S,
            read_timeout=_READ_S,
            defaults_mode="legacy",  # `auto` would ask the metadata service of EC2
            **arguments.pop("config"),
        )
        try:
            session = boto3.Session(access_key, secret_key, session_token)
            client = session.client("s3", endpoint_url=self.url, config=config, **arguments)
        except BotoCoreError as error:
            raise ValueError(f"cannot create a client for {self.name}: {error}") from error
        client.meta.events.register("provide-client-params.s3", _take_headers)
        client.meta.events.register("before-call.s3", _add_headers)
        client.meta.events.register("after-call.s3", _keep_document)
        self._clients.append(client)

    def close(self) -> None:
        for client in self._clients:
            client.close()

    def call(self, operation: str, **parameters: Any) -> Answer:
        """Make a request. Raises Failed, and OSError if the cluster or a quota is full."""
        try:
            answer: Answer = getattr(self._clients[-1], operation)(**parameters)
        except ClientError as error:
            raise self._error_of(error.response) from error
        except ParamValidationError as error:
            raise Failed(" ".join(str(error).split())) from error
        except (BotoCoreError, ResponseParserError) as error:
            raise Broken(f"the request to {self.name} failed: {' '.join(str(error).split()):.300}") from error
        return answer

    def find(self, operation: str, **parameters: Any) -> Answer | None:
        """Make a request for a setting, and return None if it is not set or the server does not have it."""
        try:
            return self.call(operation, **parameters)
        except Refused as error:
            is_missing = error.status == 404 and error.code not in ("NoSuchBucket", "NoSuchKey", "NoSuchVersion")
            if is_missing or error.is_unsupported or error.code == "NoSuchObjectLockConfiguration":
                return None
            raise

    def _error_of(self, answer: Answer) -> Exception:
        status, error = answer["ResponseMetadata"]["HTTPStatusCode"], answer.get("Error", {})
        code, message = error.get("Code") or str(status), error.get("Message") or ""
        if code in _FULL:
            return OSError(_FULL[code], f"{message}; make space, and run the import again")
        refused = Refused(self, status, code, message)
        is_temporary = (status >= 500 and status != 501) or status in (408, 429) or code == "RequestTimeout"
        return Broken(str(refused)) if is_temporary else refused


def _take_headers(params: Answer, context: Answer, **_: Any) -> None:
    context["dfs_headers"] = params.pop("Headers", {})


def _add_headers(params: Answer, context: Answer, **_: Any) -> None:
    params["headers"].update(context.get("dfs_headers", {}))


def _keep_document(http_response: Any, parsed: Answer, model: Any, **_: Any) -> None:
    if not model.has_streaming_output:
        parsed["Document"] = http_response.content


def headers_of(answer: Answer) -> dict[str, str]:
    """Return the headers of an answer by lower-case name. Values that are UTF-8 are decoded as that."""
    headers = dict(answer["ResponseMetadata"]["HTTPHeaders"])
    for name, value in headers.items():
        with contextlib.suppress(UnicodeError):
            headers[name] = value.encode("latin-1").decode()
    return headers


class _Gateway(Server):
    """A gateway, with admin keys from `new_key`. Each is replaced when half of its life is over."""

    def __init__(self, url: str, jobs: int, new_key: Callable[[], tuple[str, str]]) -> None:
        authorities = ClientTls.of_environment().ca_file or ssl.get_default_verify_paths().cafile
        config = {"proxies": {}, "max_pool_connections": jobs + 2}
        super().__init__("DFS", url, region_name="us-east-1", verify=authorities and str(authorities), config=config)
        self._new_key = new_key
        self._lock = threading.Lock()
        self._renew_at_s = 0.0

    def call(self, operation: str, **parameters: Any) -> Answer:
        with self._lock:
            if time.time() >= self._renew_at_s:  # not the monotonic clock, which stops while the machine sleeps
                self.sign_with(*self._new_key())
                self._renew_at_s = time.time() + ADMIN_KEY_TTL_MAX_S / 2
        return super().call(operation, **parameters)


@contextlib.contextmanager
def open_gateway(dfs: Cluster, url: str | None, jobs: int) -> Iterator[Server]:
    """Yield the cluster's gateway at `url`, with a key that is revoked afterwards. Raises OSError.

    By default it is on the namenode's host, at the port of a running gateway.
    """
    key_ids: list[str] = []

    def new_key() -> tuple[str, str]:
        key = dfs.create_s3_key("/", "admin", ttl_s=ADMIN_KEY_TTL_MAX_S, name="dfs s3 import")
        key_ids.append(key.id)
        return str(key.access_key), key.secret_key

    try:
        with contextlib.closing(_Gateway(url or _gateway_url(dfs), jobs, new_key)) as gateway:
            try:
                gateway.call("list_buckets", MaxBuckets=1)
            except Failed as error:
                text = f"cannot use {gateway.url} as this cluster's S3 gateway; give its URL with --gateway ({error})"
                raise ConnectionError(errno.EHOSTUNREACH, text) from error
            yield gateway
    finally:
        for key_id in key_ids:
            with contextlib.suppress(FileNotFoundError, ConnectionError):  # it expires, and nobody has its secret
                dfs.revoke_token(key_id)


def _gateway_url(dfs: Cluster) -> str:
    running = [one.name for one in dfs.status().services if one.kind == "S3" and one.missing_since is None]
    if not running:
        text = "the cluster has no running S3 gateway: start one with `dfs s3 serve`"
        raise ConnectionError(errno.EHOSTUNREACH, text)
    namenode = urlsplit(dfs.url)
    return server_url(namenode.hostname or "", running[0].rpartition(":")[2], namenode.scheme)
