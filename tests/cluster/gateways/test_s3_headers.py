"""S3 headers, conditions, encodings and errors, as real clients send and decode them."""

from __future__ import annotations

import hashlib
import hmac
import time
from base64 import b64encode
from email.header import decode_header, make_header
from urllib.parse import quote, urlencode, urlsplit

import pytest
import requests
from botocore.auth import S3SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from tests.cluster.gateways.test_s3 import bucket, dfs, gateway, stalled_put
from tests.cluster.harness.plain_http import Answer, call
from tests.cluster.harness.real_cluster import Cluster
from tests.cluster.harness.s3_gateway import Bucket, error_of, running_gateway

__all__ = ["bucket", "dfs", "gateway"]


def post(bucket: Bucket, disposition: str, fields: dict[str, str], **headers: str) -> Answer:
    """Send a form for the key `up/${filename}`, whose file has these parameters in its Content-Disposition."""
    conditions = [["starts-with", f"${name}", ""] for name in fields]
    signed = bucket.s3.generate_presigned_post(bucket.name, "up/${filename}", dict(fields), conditions)["fields"]
    parts = [(f'name="{name}"', value) for name, value in signed.items()] + [(f'name="file"; {disposition}', "data")]
    body = "".join(f"--cut\r\nContent-Disposition: form-data; {about}\r\n\r\n{value}\r\n" for about, value in parts)
    headers["Content_Type"] = "multipart/form-data; boundary=cut"
    return call(bucket.gateway.url, "POST", f"/{bucket.name}", f"{body}--cut--\r\n".encode(), **headers)


def test_fragment_or_failed_condition_changes_nothing(bucket: Bucket) -> None:
    bucket.put("up/key", b"0123456789")
    bucket.put("source", b"source")
    part = f"up/key?partNumber=1&uploadId={bucket.begin('up/key')['UploadId']}"
    for target in ("up/key", part):
        assert bucket.raw("PUT", target, b"56789", Content_Range="bytes 5-9/10").status == 400
    assert post(bucket, 'filename="key"', {}, Content_Range="bytes 0-3/10").status == 400
    copy = {"x_amz_copy_source": f"{bucket.name}/source", "x_amz_copy_source_range": "bytes=0-1"}
    assert bucket.raw("PUT", "up/key", b"", **copy).status == 400
    for method in ("PUT", "DELETE"):
        assert bucket.raw(method, "up/key", b"", If_Unmodified_Since="Sat, 01 Jan 2000 00:00:00 GMT").status == 412
        assert bucket.raw(method, "up/key", b"", If_Match="").status == 400
    assert bucket.get("up/key") == b"0123456789"


def test_conditional_delete_has_one_winner(bucket: Bucket) -> None:
    etag = bucket.put("d/job", b"x")["ETag"]
    bucket.delete_object(Key="d/job", IfMatch=etag)
    for wanted in (etag, "*"):
        assert error_of(bucket.delete_object, Key="d/job", IfMatch=wanted) == (404, "NoSuchKey")
    answer = bucket.delete_objects(Delete={"Objects": [{"Key": "d/job", "ETag": etag}, {"Key": "missing"}]})
    assert ([one["Code"] for one in answer["Errors"]], answer["Deleted"]) == (["NoSuchKey"], [{"Key": "missing"}])


@pytest.mark.parametrize("listing", ["", "&list-type=2", "&versions", "&uploads"])
def test_listing_encodes_its_prefix(bucket: Bucket, listing: str) -> None:
    assert b"<Prefix>c%2B%2B/</Prefix>" in bucket.raw("GET", f"?encoding-type=url&prefix=c%2B%2B%2F{listing}").body


def test_headers_are_returned_in_ascii(bucket: Bucket) -> None:
    fields = {"x-amz-meta-city": "Zürich", "Content-Disposition": 'attachment; filename="ü; 1.txt"', "Expires": "ü"}
    assert post(bucket, 'filename="key"', fields).status == 204
    headers = bucket.raw("GET", "up/key").headers
    assert "".join(headers.values()).isascii()
    assert str(make_header(decode_header(headers["x-amz-meta-city"]))) == "Zürich"
    assert headers["content-disposition"] == "attachment; filename*=UTF-8''%C3%BC%3B%201.txt"
    both = quote("inline; filename=ü; filename*=UTF-8''%C3%BC", "")
    headers = bucket.raw("GET", f"up/key?response-content-disposition={both}").headers
    assert headers["content-disposition"] == "inline; filename*=UTF-8''%C3%BC"


@pytest.mark.parametrize(
    ("disposition", "name"),
    [
        (r'filename="C:\Users\ann\a.txt"', "a.txt"),
        (r'filename="C:\\Users\\a.txt"', "a.txt"),
        ('filename="a;b;c; name=d.txt"', "a;b;c; name=d.txt"),
        (r'filename="say \"a\"; b.txt"', 'say "a"; b.txt'),
        ('filename="50%25 & <more>.txt"', "50%25 & <more>.txt"),
        ("filename=a.txt; filename*=utf-8''b%20c.txt", "b c.txt"),
    ],
)
def test_form_puts_the_file_name_into_every_field(bucket: Bucket, disposition: str, name: str) -> None:
    fields = {
        "x-amz-meta-name": "${filename}",
        "tagging": "<Tagging><TagSet><Tag><Key>name</Key><Value>${filename}</Value></Tag></TagSet></Tagging>",
        "success_action_redirect": "https://app.example/${filename}",
    }
    assert post(bucket, disposition, fields).headers["location"].startswith(f"https://app.example/{quote(name)}?")
    assert bucket.head_object(Key=f"up/{name}")["Metadata"] == {"name": name}
    assert bucket.get_object_tagging(Key=f"up/{name}")["TagSet"] == [{"Key": "name", "Value": name}]
    assert "BadContentDisposition" not in bucket.gateway.log.read_text()


def test_file_name_cannot_multiply_a_form(bucket: Bucket) -> None:
    answer = post(bucket, f'filename="{"n" * 200}"', {"x-ignore-a": "${filename}" * 5000})
    assert b"MaxPostPreDataLengthExceededError" in answer.body


HOISTED = {"Content-Type": "image/png", "Cache-Control": "no-cache", "x-amz-acl": "private", "x-amz-meta-a": "b c"}


def presigned_as_by_javascript(bucket: Bucket, version: int) -> str:
    """Return a URL like those of the AWS SDK for JavaScript v2, which has its signed headers as parameters too."""
    path, key = f"/{bucket.name}/key", bucket.key
    url = f"{bucket.gateway.url}{path}?{urlencode(HOISTED, quote_via=quote)}"
    if version == 2:
        expires = str(int(time.time()) + 600)
        text = f"PUT\n\nimage/png\n{expires}\nx-amz-acl:private\nx-amz-meta-a:b c\n{path}"
        signature = b64encode(hmac.digest(key.secret_key.encode(), text.encode(), hashlib.sha1))
        return f"{url}&{urlencode({'AWSAccessKeyId': key.access_key, 'Expires': expires, 'Signature': signature})}"
    request = AWSRequest("PUT", url, {name: value for name, value in HOISTED.items() if name != "Content-Type"})
    S3SigV4QueryAuth(Credentials(key.access_key, key.secret_key), "s3", "us-east-1").add_auth(request)
    return request.url


@pytest.mark.parametrize("version", [2, 4])
def test_parameters_of_a_presigned_url_stand_for_headers(bucket: Bucket, version: int) -> None:
    url = presigned_as_by_javascript(bucket, version)
    for headers in ({}, HOISTED, {"Content-Type": "text/html"}):
        assert requests.put(url, b"data", headers=headers, timeout=60).status_code == 200
        found = bucket.head_object(Key="key")
        assert (found["ContentType"], found["CacheControl"], found["Metadata"]) == (
            "image/png",
            "no-cache",
            {"a": "b c"},
        )
    for changed in (url.replace("png", "gif"), f"{url}&content-type=text/html", url.replace("private", "public-read")):
        assert requests.put(changed, b"data", timeout=60).status_code == 403
    assert requests.put(url, b"data", headers={"x-amz-meta-a": "other"}, timeout=60).status_code == 403


def test_stalled_body_gets_request_timeout(cluster: Cluster, bucket: Bucket) -> None:
    with running_gateway(cluster, "impatient", DFS_BODY_TIMEOUT="0.3") as impatient:
        for sent in (5, 1 << 20):
            with stalled_put(Bucket(impatient, bucket.key, bucket.name), "key", sent) as connection:
                assert b"<Code>RequestTimeout<" in connection.recv(4096)
    assert bucket.listed() == []


def test_answers_account_for_a_proxy(bucket: Bucket) -> None:
    request = AWSRequest("GET", f"https://s3.example.org/{bucket.name}")
    S3SigV4QueryAuth(Credentials(bucket.key.access_key, bucket.key.secret_key), "s3", "us-east-1").add_auth(request)
    target = f"/{bucket.name}?{urlsplit(request.url).query}"
    assert b"when a proxy changes that header" in call(bucket.gateway.url, "GET", target).body
    for headers in (
        {"X_Forwarded_Host": "s3.example.org", "X_Forwarded_Proto": "https, http"},
        {"Forwarded": "host=s3.example.org;proto=https"},
    ):
        refused = call(bucket.gateway.url, "GET", target, **headers)
        assert (refused.status, b"changed the Host" in refused.body, b"secret" in refused.body) == (403, True, False)
        location = post(bucket, 'filename="key"', {}, **headers).headers["location"]
        assert location == f"https://s3.example.org/{bucket.name}/up/key"
