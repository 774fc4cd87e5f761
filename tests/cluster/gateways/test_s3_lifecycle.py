"""Lifecycle rules through a gateway: what is accepted and read back, what is refused, and that files expire."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from email.utils import format_datetime

import pytest

from tests.cluster.api.test_every_interface import Place, servers
from tests.cluster.harness.real_cluster import wait_until
from tests.cluster.harness.s3_gateway import error_of

__all__ = ["servers"]

TAG = {"Key": "<k>", "Value": "é &"}
RULES = [
    {"ID": f"{number} <&>", "Status": "Enabled", **rule}
    for number, rule in enumerate([
        {"Prefix": "old style", "Expiration": {"Days": 1}, "Status": "Disabled"},
        {"Filter": {}, "Expiration": {"ExpiredObjectDeleteMarker": True}},
        {"Filter": {"Prefix": ""}, "AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 3}},
        {"Filter": {"Tag": TAG}, "Expiration": {"Days": 5, "ExpiredObjectDeleteMarker": False}},
        {"Filter": {"And": {"Prefix": " a "}}, "Expiration": {"Date": datetime(2140, 1, 2, tzinfo=UTC)}},
        {"Filter": {"ObjectSizeLessThan": 9}, "NoncurrentVersionExpiration": {"NewerNoncurrentVersions": 2}},
        {
            "Filter": {"And": {"Prefix": "p", "Tags": [TAG, {"Key": "l", "Value": ""}], "ObjectSizeGreaterThan": 0}},
            "NoncurrentVersionExpiration": {"NoncurrentDays": 7, "NewerNoncurrentVersions": 100},
        },
    ])
]  # fmt: skip
EXPIRATION = "<Expiration><Days>1</Days></Expiration>"
A_TAG = "<Tag><Key>k</Key><Value>v</Value></Tag>"


def rule(text, action=EXPIRATION):
    return f"<Rule><Status>Enabled</Status>{text}{action}</Rule>"


BAD = {
    "no rule": "",
    "no action": rule("<Filter/>", ""),
    "no status": f"<Rule>{EXPIRATION}</Rule>",
    "too many": rule("") * 1001,
    "too large": rule(f"<Prefix>{'p' * 1000}</Prefix>") * 300,
    "a long prefix": rule(f"<Prefix>{'é' * 513}</Prefix>"),
    "a transition": rule("<Transition><Days>1</Days><StorageClass>GLACIER</StorageClass></Transition>"),
    "a misspelled condition": rule("<Filter><prefix>logs/</prefix></Filter>"),
    "a prefix without its element": rule("<Filter>logs/</Filter>"),
    "an element in a prefix": rule("<Filter><Prefix><Key>logs/</Key></Prefix></Filter>"),
    "two conditions without And": rule(f"<Filter><Prefix>a</Prefix>{A_TAG}</Filter>"),
    "two filters": rule("<Filter/><Filter><Prefix>a</Prefix></Filter>"),
    "a prefix and a filter": rule(f"<Prefix>a</Prefix><Filter>{A_TAG}</Filter>"),
    "an empty tag": rule("<Filter><Tag/></Filter>"),
    "one tag twice": rule(f"<Filter><And>{A_TAG * 2}</And></Filter>"),
    "no size fits": rule("<Filter><ObjectSizeLessThan>0</ObjectSizeLessThan></Filter>"),
    "uploads by tag": rule(
        f"<Filter>{A_TAG}</Filter>",
        "<AbortIncompleteMultipartUpload><DaysAfterInitiation>1</DaysAfterInitiation></AbortIncompleteMultipartUpload>",
    ),
    **{
        text: rule("", f"<Expiration>{text}</Expiration>")
        for text in (
            "<Days>0</Days>",
            "<Days>1.5</Days>",
            f"<Days>{'9' * 30}</Days>",
            "<Date>2140-01-01T12:00:00Z</Date>",
            "<Days>1</Days><Date>2140-01-01T00:00:00Z</Date>",
            "<Days>1</Days><ExpiredObjectAllVersions>true</ExpiredObjectAllVersions>",
            "",
        )
    },
}


@pytest.fixture
def place(servers):
    return Place(servers)


def set_rules(bucket, *rules, **more):
    bucket.put_bucket_lifecycle_configuration(LifecycleConfiguration={"Rules": rules}, **more)


def test_rules_are_read_back_exactly_and_bad_ones_change_nothing(place):
    bucket = place.bucket
    set_rules(bucket, *RULES, TransitionDefaultMinimumObjectSize="varies_by_storage_class")
    for name, rules in BAD.items():
        answer = bucket.raw("PUT", "?lifecycle", f"<LifecycleConfiguration>{rules}</LifecycleConfiguration>".encode())
        assert answer.status == 400, (name, answer)
    found = bucket.get_bucket_lifecycle_configuration()
    assert (found["Rules"], found["TransitionDefaultMinimumObjectSize"]) == (RULES, "varies_by_storage_class")
    bucket.delete_bucket_lifecycle()
    assert error_of(bucket.get_bucket_lifecycle_configuration) == (404, "NoSuchLifecycleConfiguration")


def test_writes_and_reads_report_the_expiry(place):
    bucket = place.bucket
    set_rules(bucket, {"ID": 'a "b"', "Status": "Enabled", "Filter": {"Prefix": "tmp/"}, "Expiration": {"Days": 3}})
    upload = bucket.begin("tmp/parts")
    written = {
        "tmp/put": bucket.put("tmp/put", b"data"),
        "tmp/copy": bucket.copy_object(Key="tmp/copy", CopySource=f"{bucket.name}/tmp/put"),
        "tmp/parts": bucket.complete(upload, [bucket.part(upload, 1, b"data")]),
    }
    for key, answer in written.items():
        found = bucket.get_object(Key=key)
        midnight = found["LastModified"].astimezone(UTC).replace(hour=0, minute=0, second=0) + timedelta(days=4)
        expected = f'expiry-date="{format_datetime(midnight, usegmt=True)}", rule-id="a%20%22b%22"'
        assert answer["Expiration"] == found["Expiration"] == expected
        assert found["Body"].read() == b"data"
    assert "Expiration" not in bucket.put("kept", b"data") | bucket.head_object(Key="kept")


@pytest.mark.parametrize("interface", ["s3", "http", "webdav", "mount"])
def test_files_from_every_interface_expire(place, interface):
    bucket, via = place.bucket, place.via(interface)
    for key in ("before.log", "kept"):
        via.put(key, b"data")
    past = {"Status": "Enabled", "Expiration": {"Date": datetime(2020, 1, 1, tzinfo=UTC)}}
    set_rules(bucket, past | {"Prefix": "before"}, past | {"Prefix": "after"})
    wait_until(lambda: bucket.listed() == ["kept"], "the existing file expires")
    via.put("new", b"data")
    via.copy("new", "after.log")
    wait_until(lambda: bucket.listed() == ["kept", "new"], "the new file expires")
