"""How an import orders and pairs the listings of servers that differ from S3."""

from datetime import UTC, datetime
from types import SimpleNamespace

import pytest

from dfslib.client.s3_import.listing import Bucket, Pair, Version, files_and_directories_apart, pairs
from dfslib.client.s3_import.servers import Failed


def listing(*entries, page_size=1000):
    """Return a bucket that lists these (key, id, second) in this order. An id with `m` is that of a delete marker."""

    def call(_operation, Prefix, KeyMarker="0", **_):  # noqa: N803
        matching = [entry for entry in entries if entry[0].startswith(Prefix)]
        end = int(KeyMarker) + page_size
        page, tags = {"Versions": [], "DeleteMarkers": [], "IsTruncated": end < len(matching)}, ""
        for key, version_id, second in matching[int(KeyMarker) : end]:
            tag = "DeleteMarker" if "m" in version_id else "Version"
            fields = {"Key": key, "VersionId": version_id, "IsLatest": "!" in version_id}
            page[f"{tag}s"].append(fields | {"LastModified": datetime.fromtimestamp(second, UTC)})
            tags += f"<{tag}/>"
        return page | {"Document": f"<Result>{tags}</Result>", "NextKeyMarker": str(end)}

    return Bucket(SimpleNamespace(call=call, name="the source"), "bucket", has_versions=True)


def ids(bucket):
    return [[one.id for one in history] for history in bucket.histories()]


@pytest.mark.parametrize("page_size", [1, 2, 3, 1000])
def test_versions_of_one_second_keep_the_order_of_the_document(page_size):
    entries = [("a", "4!", 7), ("a", "m3", 7), ("a", "2", 7), ("a", "m1", 7), ("b", "m!", 7), ("b", "0", 7)]
    assert ids(listing(*entries, page_size=page_size)) == [["m1", "2", "m3", "4!"], ["0", "m!"]]


def test_markers_that_are_listed_apart_are_merged_by_time():
    markers, versions = [("a", "m2", 2), ("b", "m!", 5)], [("a", "3!", 2), ("a", "1", 1), ("b", "0", 5)]
    for entries in (markers + versions, versions + markers):
        assert ids(listing(*entries)) == [["1", "m2", "3!"], ["0", "m!"]]


def test_a_key_that_is_listed_out_of_order_still_meets_its_copy():
    source, target = (listing(*((key, "1", 1) for key in keys)) for keys in (["a/b", "a.b", "c"], ["a.b", "a/b", "b"]))
    found = {pair.key: (len(pair.source), len(pair.target)) for pair in pairs(source, target)}
    assert found == {"a.b": (1, 1), "a/b": (1, 1), "b": (0, 1), "c": (1, 0)}


def test_a_listing_that_does_not_advance_fails():
    bucket = Bucket(SimpleNamespace(call=lambda *_, **__: {"IsTruncated": True}, name="the source"), "bucket")
    with pytest.raises(Failed, match="does not say where"):
        list(bucket.versions())


@pytest.mark.parametrize(
    ("is_deleted", "expected"),
    [(False, ["a.txt", "a/1", "a/2", None, "a", "b"]), (True, ["a.txt", "a", None, "a/1", "a/2", "b"])],
)
def test_a_file_is_never_imported_together_with_its_namesake_directory(is_deleted, expected):
    keys = ("a", "a.txt", "a/1", "a/2", "b")
    listed = (Pair(key, [Version(key, "1", 0, 0, "", is_deleted and key == "a")], []) for key in keys)
    assert [pair and pair.key for pair in files_and_directories_apart(listed)] == expected
