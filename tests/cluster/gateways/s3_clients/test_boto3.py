"""boto3 with its default settings, and the URLs and forms that it signs for other clients."""

from __future__ import annotations

import hashlib
import io
import random
import socket
import ssl
from collections.abc import Iterator
from contextlib import closing
from typing import Any
from urllib.parse import urlsplit

import pytest
import requests

from tests.cluster.gateways.s3_clients.endpoint import MIB, Endpoint
from tests.cluster.harness.s3_gateway import error_of
from tests.deadline import DEADLINE_S

ODD_KEY = "odd/space and+plus%20&=?#~ü.txt"


@pytest.fixture
def s3(endpoint: Endpoint) -> Iterator[Any]:
    with closing(endpoint.gateway.client(endpoint.key)) as client:
        yield client


def send(endpoint: Endpoint, method: str, url: str, **options: Any) -> requests.Response:
    assert url.startswith(f"{endpoint.url}/")
    return requests.request(method, url, verify=endpoint.ca or True, timeout=DEADLINE_S, **options)


@pytest.mark.parametrize("size", [0, 1000, 3 * MIB + 1])
@pytest.mark.parametrize("algorithm", ["CRC32", "CRC32C", "CRC64NVME", "SHA1", "SHA256"])
def test_a_checksum_is_stored_and_returned(endpoint: Endpoint, s3: Any, algorithm: str, size: int) -> None:
    """boto3 sends it in a trailer over HTTPS and in a header over HTTP, and verifies it when it reads."""
    sent: list[Any] = []
    s3.meta.events.register("before-send.s3.PutObject", lambda request, **_: sent.append(request.headers))
    content, name = random.randbytes(size), {"Bucket": endpoint.bucket, "Key": ODD_KEY}
    put = s3.put_object(**name, Body=content, ChecksumAlgorithm=algorithm)
    assert ("X-Amz-Trailer" in sent[0]) == (endpoint.ca is not None)
    got = s3.get_object(**name, ChecksumMode="ENABLED")
    assert got["Body"].read() == content == endpoint.stored(ODD_KEY)
    assert got[f"Checksum{algorithm}"] == put[f"Checksum{algorithm}"]
    assert got["ETag"] == f'"{hashlib.md5(content).hexdigest()}"'
    assert "ContentEncoding" not in got


def test_the_transfer_manager_uploads_copies_and_downloads_in_parts(endpoint: Endpoint, s3: Any) -> None:
    content, bucket = random.randbytes(20 * MIB + 7), endpoint.bucket
    extra = {"Metadata": {"colour": "red"}, "ContentType": "video/mp4"}
    s3.upload_fileobj(io.BytesIO(content), bucket, ODD_KEY, ExtraArgs=extra)
    head = s3.head_object(Bucket=bucket, Key=ODD_KEY)
    digests = b"".join(hashlib.md5(content[at : at + 8 * MIB]).digest() for at in range(0, len(content), 8 * MIB))
    assert head["ETag"] == f'"{hashlib.md5(digests).hexdigest()}-3"'
    assert {name: head[name] for name in extra} == extra

    s3.copy({"Bucket": bucket, "Key": ODD_KEY}, bucket, "copy")
    s3.download_file(bucket, "copy", str(endpoint.home / "copy"))
    assert (endpoint.home / "copy").read_bytes() == content == endpoint.stored("copy")
    assert "Uploads" not in s3.list_multipart_uploads(Bucket=bucket)


def test_a_file_is_an_object(endpoint: Endpoint, s3: Any) -> None:
    content, back = random.randbytes(9 * MIB), io.BytesIO()
    endpoint.dfs.tee(f"/buckets/{endpoint.bucket}/file", content)
    s3.download_fileobj(endpoint.bucket, "file", back)
    assert back.getvalue() == content
    assert s3.head_object(Bucket=endpoint.bucket, Key="file")["ETag"].endswith('-1"')


def test_the_connection_is_usable_after_a_refused_upload(endpoint: Endpoint, s3: Any) -> None:
    name = {"Bucket": endpoint.bucket, "Key": "once"}
    s3.put_object(**name, Body=b"first", IfNoneMatch="*")
    for size in (10, 8 * MIB):
        assert error_of(s3.put_object, **name, Body=bytes(size), IfNoneMatch="*") == (412, "PreconditionFailed")
        assert s3.get_object(**name)["Body"].read() == b"first"


def test_an_empty_upload_gets_100_continue(endpoint: Endpoint, s3: Any) -> None:
    """Otherwise botocore 1.43 and older hang at their next upload. The locked one does not, so this uses a socket."""
    url = urlsplit(s3.generate_presigned_url("put_object", {"Bucket": endpoint.bucket, "Key": "empty"}))
    head = f"PUT {url.path}?{url.query} HTTP/1.1\r\nHost: {url.netloc}\r\nContent-Length: 0\r\nExpect: 100-continue"
    connection = socket.create_connection((url.hostname, url.port), DEADLINE_S)
    if endpoint.ca:
        connection = ssl.create_default_context(cafile=endpoint.ca).wrap_socket(connection, server_hostname="localhost")
    with connection, connection.makefile("rb") as answer:
        connection.sendall(f"{head}\r\n\r\n".encode())
        assert [answer.readline().strip() for _ in range(3)] == [b"HTTP/1.1 100 Continue", b"", b"HTTP/1.1 200 OK"]


@pytest.mark.parametrize(("version", "parameter"), [(None, "AWSAccessKeyId="), ("s3v4", "X-Amz-Credential=")])
def test_presigned_urls(endpoint: Endpoint, version: str | None, parameter: str) -> None:
    name = {"Bucket": endpoint.bucket, "Key": ODD_KEY}
    with closing(endpoint.gateway.client(endpoint.key, signature_version=version)) as s3:
        put = s3.generate_presigned_url("put_object", name)
        get = s3.generate_presigned_url("get_object", name | {"ResponseContentDisposition": 'inline; filename="a b"'})
    assert parameter in put
    assert send(endpoint, "PUT", put, data=b"presigned").status_code == 200
    got = send(endpoint, "GET", get)
    assert (got.content, got.headers["Content-Disposition"]) == (b"presigned", 'inline; filename="a b"')
    assert send(endpoint, "DELETE", put).status_code == 403
    assert endpoint.stored(ODD_KEY) == b"presigned"


@pytest.mark.parametrize("version", [None, "s3v4"])
def test_post_forms(endpoint: Endpoint, version: str | None) -> None:
    with closing(endpoint.gateway.client(endpoint.key, signature_version=version)) as s3:
        form = s3.generate_presigned_post(
            endpoint.bucket, "inbox/${filename}", Conditions=[["content-length-range", 1, MIB]]
        )
    content = random.randbytes(MIB)
    for name, body, status in (("fits", content, 204), ("too-long", content + b"!", 400)):
        posted = send(endpoint, "POST", form["url"], data=form["fields"], files={"file": (name, body)})
        assert posted.status_code == status, posted.text
    assert endpoint.names("inbox") == ["fits"]
    assert endpoint.stored("inbox/fits") == content
