"""Server-side encryption. DFS encrypts nothing itself, so it reports AES256 only if the disks are declared to."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from aiohttp import web

from dfslib.gateway.node import Cluster
from dfslib.gateway.s3.bodies import read_document
from dfslib.gateway.s3.configuration import get_config, set_config
from dfslib.gateway.s3.documents import document, element, fields, malformed
from dfslib.gateway.s3.errors import S3Error, not_implemented
from dfslib.gateway.s3.request import Request
from dfslib.wire.bucket_config import AES256, NOT_ENCRYPTED

HEADER: Final = "x-amz-server-side-encryption"
_ROOT: Final = "ServerSideEncryptionConfiguration"
_DEFAULT: Final = "ApplyServerSideEncryptionByDefault"


def check_header(request: Request, headers: Mapping[str, str]) -> None:
    """Raise S3Error unless the encryption that a request's `headers` ask for is what all objects have."""
    if request.http.method in ("GET", "HEAD"):
        raise S3Error("InvalidArgument", f"{HEADER} applies only to a request that writes an object")
    if any(name.lower().startswith(f"{HEADER}-customer-") for name in headers):
        raise S3Error("InvalidArgument", f"a request cannot have both {HEADER} and a key of the client")
    _require_aes256(request, headers[HEADER], has_key=f"{HEADER}-aws-kms-key-id" in headers)


def _require_aes256(request: Request, algorithm: str, *, has_key: bool) -> None:
    if algorithm.strip().lower().startswith("aws:kms"):
        raise not_implemented(f"encryption with a key management service: use {AES256}")
    if algorithm.strip().upper() != AES256 or has_key:
        raise S3Error("InvalidArgument", f"the encryption algorithm must be {AES256}, without the id of a key")
    if not request.site.are_disks_encrypted:
        raise S3Error("NotImplemented", NOT_ENCRYPTED)


async def get_default(cluster: Cluster, request: Request) -> web.Response:
    algorithm = (await get_config(cluster, request, "encryption")).encryption
    if algorithm is None or not request.site.are_disks_encrypted:
        raise S3Error("ServerSideEncryptionConfigurationNotFoundError", "the bucket has no default encryption")
    rule = element("Rule", element(_DEFAULT, fields(SSEAlgorithm=algorithm)), fields(BucketKeyEnabled=False))
    return document(_ROOT, rule)


async def put_default(cluster: Cluster, request: Request) -> web.Response:
    rules = (await read_document(request, _ROOT)).findall("Rule")
    if len(rules) != 1 or (default := rules[0].find(_DEFAULT)) is None:
        raise malformed(f"it needs one Rule, with {_DEFAULT}")
    _require_aes256(request, default.findtext("SSEAlgorithm", ""), has_key=bool(default.findtext("KMSMasterKeyID")))
    await set_config(cluster, request, encryption=AES256)
    return web.Response()


async def delete_default(cluster: Cluster, request: Request) -> web.Response:
    await set_config(cluster, request, encryption=None)
    return web.Response(status=204)
