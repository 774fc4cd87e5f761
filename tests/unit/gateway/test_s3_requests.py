"""Signatures against botocore's signers, `aws-chunked` bodies under any split, checksums, and the table of errors."""

from __future__ import annotations

import hmac
import re
import time
from base64 import b64encode
from hashlib import sha256
from io import BytesIO
from itertools import pairwise
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from urllib.parse import quote

import pytest
from aiohttp.test_utils import make_mocked_request
from botocore.auth import HmacV1QueryAuth, S3SigV4Auth, S3SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.httpchecksum import AwsChunkedWrapper, Sha256Checksum
from hypothesis import given, settings
from hypothesis import strategies as st

from dfslib import errors
from dfslib.gateway import s3
from dfslib.gateway.s3 import checksums
from dfslib.gateway.s3.authentication import Authenticator
from dfslib.gateway.s3.chunked import ChunkDecoder
from dfslib.gateway.s3.errors import S3Error, s3_error
from dfslib.gateway.s3.request import Request
from dfslib.gateway.s3.signatures import ChunkSigner
from dfslib.security.s3_keys import signature_v2, signing_key
from dfslib.wire import objects as wire

ORIGIN = "http://127.0.0.1:9000"
KEY = Credentials("DFS0123ABCD", "s" * 40)
SIGNERS = {
    "header": S3SigV4Auth(KEY, "s3", "eu-west-1"),
    "query": S3SigV4QueryAuth(KEY, "s3", "us-east-1", expires=60),
    "v2": HmacV1QueryAuth(KEY, expires=60),
}
HTTP = make_mocked_request("GET", "/")
TEXTS = st.text("aZ09 +%&=?#/~*:;,é日\U0001f600", min_size=1, max_size=8)


def signed(signer: str, key: str, query: dict[str, str], headers: dict[str, str]) -> tuple[str, dict[str, str]]:
    """Return the target and the headers of a PUT that botocore has signed."""
    pairs = "&".join(f"{name}={quote(value, '')}" for name, value in query.items())
    request = AWSRequest("PUT", f"{ORIGIN}/bucket/{quote(key)}{pairs and '?'}{pairs}", headers)
    SIGNERS[signer].add_auth(request)
    return request.url.removeprefix(ORIGIN), {"Host": ORIGIN.removeprefix("http://"), **request.headers}


def verdict(method: str, target: str, headers: dict[str, str], later_s: int = 0) -> str:
    """Return the id of the request's key, or the error code."""

    async def call(_: object, asked: Any, __: object) -> object:
        if isinstance(asked, wire.VerifyV2):
            return wire.Verdict(asked.signature in [signature_v2(KEY.secret_key, text) for text in asked.texts])
        return wire.SigningKey(signing_key(KEY.secret_key, asked.day, asked.region), b"tag")

    http = HTTP.clone(method=method, rel_url=type(HTTP.rel_url)(target, encoded=True), headers=headers)
    request = Request(http, [], 1.0)
    authenticator = Authenticator(SimpleNamespace(call=call), lambda: time.time_ns() + later_s * 10**9)
    with pytest.raises((StopIteration, S3Error)) as ended:  # it never has to wait
        authenticator.authenticate(request).send(None)
    return ended.value.code if isinstance(ended.value, S3Error) else request.caller.key


@settings(max_examples=60)
@given(
    st.sampled_from(list(SIGNERS)),
    TEXTS,
    st.dictionaries(st.sampled_from(["uploadId", "response-expires", "prefix"]), TEXTS),
    st.dictionaries(st.sampled_from(["x-amz-meta-a", "X-Amz-Meta-B"]), st.text("a ,:", min_size=1).map("<{}>".format)),
)
def test_a_signature_covers_its_request_and_no_other(
    signer: str, key: str, query: dict[str, str], extra: dict[str, str]
) -> None:
    target, headers = signed(signer, key, query, extra)
    assert verdict("PUT", target, headers) == "0123abcd"
    refused = ("SignatureDoesNotMatch", "AccessDenied")
    joiner = "&" if "?" in target else "?"
    assert verdict("DELETE", target, headers) in refused
    assert verdict("PUT", target.replace("/bucket/", "/bucket/x", 1), headers) in refused
    assert verdict("PUT", f"{target}{joiner}tagging", headers) in refused
    assert verdict("PUT", f"{target}{joiner}x-amz-copy-source=a/b", headers) in refused
    assert verdict("PUT", target, headers | {"x-amz-copy-source": "a/b"}) in refused
    assert verdict("PUT", target, headers, 1000) == ("RequestTimeTooSkewed" if signer == "header" else "AccessDenied")


def test_a_version_2_url_cannot_hide_a_signed_header_in_another() -> None:
    target, _ = signed("v2", "key", {}, {"x-amz-a": "1", "x-amz-copy-source": "a/b"})
    host, bare = {"Host": "localhost"}, re.sub(r"&x-amz-[^&]*", "", target)
    assert verdict("PUT", target, host) == "0123abcd"
    for merged in ("x-amz-a=1%0Ax-amz-copy-source:a/b", "x-amz-a:1%0Ax-amz-copy-source=a/b"):
        assert verdict("PUT", f"{bare}&{merged}", host) == "SignatureDoesNotMatch"


def decoded(body: bytes, cuts: list[int], signer: ChunkSigner | None) -> tuple[bytes, dict[str, str]]:
    decoder, ends = ChunkDecoder(signer), sorted({0, len(body), *(cut % (len(body) + 1) for cut in cuts)})
    return b"".join([decoder.feed(body[start:end]) for start, end in pairwise(ends)]), decoder.finish()


CONTENT = st.lists(st.sampled_from([b"\r\n", b"0\r\n\r\n", b"a", b"x" * 300]), max_size=8).map(b"".join)
CUTS = st.lists(st.integers(0, 5000), max_size=20) | st.just(list(range(5000)))


@given(CONTENT, st.integers(1, 700), CUTS)
def test_botocores_chunks_under_any_split(content: bytes, size: int, cuts: list[int]) -> None:
    body = AwsChunkedWrapper(BytesIO(content), Sha256Checksum, "x-amz-checksum-sha256", size).read()
    trailer = {"x-amz-checksum-sha256": b64encode(sha256(content).digest()).decode()}
    assert decoded(body, cuts, None) == (content, trailer)


def signed_chunks(chunks: list[bytes], trailer: bytes) -> bytes:
    """Encode a body as minio-go does, which ends a trailing header with a bare line feed."""
    previous, body = "seed", b""

    def sign(kind: str, digests: str) -> bytes:
        nonlocal previous
        text = f"AWS4-HMAC-SHA256-{kind}\nmoment\nscope\n{previous}\n{digests}"
        previous = hmac.new(b"key", text.encode(), sha256).hexdigest()
        return previous.encode()

    for chunk in [*chunks, b""]:
        signature = sign("PAYLOAD", f"{sha256().hexdigest()}\n{sha256(chunk).hexdigest()}")
        body += b"%x;chunk-signature=%b\r\n%b" % (len(chunk), signature, chunk and chunk + b"\r\n")
    if trailer:
        body += b"%b\r\nx-amz-trailer-signature:%b\r\n" % (trailer, sign("TRAILER", sha256(trailer).hexdigest()))
    return body + b"\r\n"


@given(st.lists(CONTENT.filter(bool), max_size=3), st.booleans(), CUTS, st.integers(0, 5000))
def test_signed_chunks_are_accepted_only_unchanged(
    chunks: list[bytes], has_trailer: bool, cuts: list[int], at: int
) -> None:
    body = signed_chunks(chunks, b"x-amz-checksum-crc32:AAAAAA==\n" * has_trailer)
    whole = b"".join(chunks), {"x-amz-checksum-crc32": "AAAAAA=="} if has_trailer else {}
    assert decoded(body, cuts, ChunkSigner(b"key", "moment", "scope", "seed")) == whole
    at %= len(body.rstrip())
    changed = [body[:at] + b"#" + body[at + 1 :], *([] if has_trailer else [body[:at]])]
    for damaged in changed:
        with pytest.raises(S3Error):
            decoded(damaged, cuts, ChunkSigner(b"key", "moment", "scope", "seed"))


@pytest.mark.parametrize("body", [b"1" * 5000, b"-1\r\n", b"1\r\nab\r\n", b"0\r\n" + b"a:b\r\n" * 99, b"5\r\nab"])
def test_malformed_chunks(body: bytes) -> None:
    with pytest.raises(S3Error, match="aws-chunked"):
        decoded(body, [], None)


@given(st.sampled_from(["CRC32", "CRC32C", "CRC64NVME"]), st.lists(st.binary(), min_size=1, max_size=4))
def test_the_crcs_of_parts_combine_to_that_of_the_whole(algorithm: str, pieces: list[bytes]) -> None:
    def checksum(data: bytes) -> str:
        (digest := checksums.new_hash(algorithm)).update(data)
        return checksums.encoded(digest.digest())

    parts = [wire.Part(1, len(piece), "", checksum(piece)) for piece in pieces]
    assert checksums.join_checksums(algorithm, parts, composite=False) == checksum(b"".join(pieces))


def test_every_error_that_the_object_layer_names_has_an_s3_code() -> None:
    top = Path(s3.__file__).parents[2]
    files = [
        *top.glob("gateway/**/*.py"),
        *(top / f"namenode/operations/by_path/{name}.py" for name in ("literal", "contents", "multipart", "uploads")),
        *top.glob("namenode/api/s3/*.py"),
    ]
    raised = {name for file in files for name in re.findall(r"raise (\w+)", file.read_text())}
    kinds = [kind for name in raised if isinstance(kind := getattr(errors, name, None), type)]
    assert {kind for kind in kinds if s3_error(kind()).status == 500} == {errors.InputOutput, errors.ForeignVolume}


@pytest.mark.parametrize(
    ("error", "status", "code"),
    [
        (errors.NotFound, 404, "NoSuchKey"),
        (errors.NoSuchBucket, 404, "NoSuchBucket"),
        (errors.UnknownKey, 403, "InvalidAccessKeyId"),
        (errors.ConditionFailed, 412, "PreconditionFailed"),
        (errors.NoSpace, 507, "InsufficientStorage"),
        (errors.NotEnoughDatanodes, 503, "ServiceUnavailable"),
        (errors.SessionLost, 503, "ServiceUnavailable"),
        (errors.LimitReached, 503, "SlowDown"),
    ],
)
def test_the_most_specific_error_decides(error: type[errors.DfsError], status: int, code: str) -> None:
    assert (s3_error(error()).status, s3_error(error()).code) == (status, code)
