"""Which directories are buckets, and how long their links and settings last."""

from __future__ import annotations

import pytest

from dfslib.errors import InvalidArgument
from dfslib.model import ROOT, FileType, InodeId
from dfslib.security.s3_keys import access_key_of, token_id_of
from dfslib.tree import buckets, keys
from dfslib.tree.buckets import BucketSettings, find_bucket, get_settings, put_link, put_settings
from dfslib.tree.create import NewInode, create, make_directories, make_root
from dfslib.tree.fsck.check import check
from dfslib.tree.transactions.engine import Txn, prefix_end
from dfslib.tree.transactions.write_buffer import WriteBuffer
from dfslib.tree.unlink import detach
from dfslib.wire.buckets import is_bucket_name
from tests.interleaving import memory_engine

PUBLIC = BucketSettings(is_public=True)


@pytest.fixture
def txn() -> Txn:
    made = memory_engine().read(WriteBuffer)  # the store stays empty
    make_root(made, 0)
    return made


def mkdir(txn: Txn, path: bytes) -> InodeId:
    return make_directories(txn, path.split(b"/"), 0)


@pytest.mark.parametrize("name", ["abc", "a.b-c", "1.2.3", "1.2.3.4.5", "a--b", "a" * 63])
def test_valid_names(name: str) -> None:
    assert is_bucket_name(name)


@pytest.mark.parametrize(
    "name", ["", "ab", "a" * 64, "Abc", "a_b", "-ab", "ab.", "a..b", "a.-b", "a-.b", "10.0.0.1", "abc\n", "a/b", "äbc"]
)
def test_invalid_names(name: str) -> None:
    assert not is_bucket_name(name)


def test_an_access_key_names_one_token() -> None:
    assert token_id_of(access_key_of("3f2a77c1")) == "3f2a77c1"
    assert [token_id_of(text) for text in ("DFS3F2A77C1\n", "", "a/b", "é" * 5)] == [None] * 4
    imported = {token_id_of(text) for text in ("DFS3f2a77c1", "DFS3F2A77C", "3f2a77c1")}
    assert len(imported - {None, "3f2a77c1"}) == 3


def test_the_scan_merges_links_and_directories(txn: Txn) -> None:
    parent = mkdir(txn, b"buckets")
    for name in (b"aaa", b"ccc", b"Upper", b"\xff\xfe\xfd"):
        mkdir(txn, b"buckets/" + name)
    create(txn, parent, b"file", NewInode(type=FileType.FILE, mode=0o644), 0)
    create(txn, parent, b"symlink", NewInode(type=FileType.SYMLINK, mode=0o777, target=b"aaa"), 0)
    put_link(txn, "bbb", ROOT)
    put_link(txn, "ccc", mkdir(txn, b"x/y"))
    found = list(buckets.scan_buckets(txn))
    assert [(one.name, one.path) for one in found] == [
        ("aaa", (b"buckets", b"aaa")),
        ("bbb", ()),
        ("ccc", (b"x", b"y")),
    ]
    assert [find_bucket(txn, name) for name in ("aaa", "bbb", "ccc", "file", "symlink")] == [*found, None, None]
    assert list(buckets.scan_buckets(txn, "bbb")) == found[2:]

    detach(txn, ROOT, b"x", 0)
    assert [one.path for one in buckets.scan_buckets(txn, "bbb")] == [(b"buckets", b"ccc")]
    assert list(check(txn)) == []


def test_stale_keys_do_not_pile_up_or_count(txn: Txn, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(buckets, "KEYS_MAX", 1)
    for name in ("one", "two", "three"):
        ino = mkdir(txn, b"directory")
        assert get_settings(txn, ino) == BucketSettings()
        put_link(txn, name, ino)
        put_settings(txn, ino, PUBLIC)
        with pytest.raises(InvalidArgument):
            put_link(txn, "more", ROOT)
        with pytest.raises(InvalidArgument):
            put_settings(txn, ROOT, PUBLIC)
        detach(txn, ROOT, b"directory", 0)
    for prefix in (keys.BUCKET_LINKS, keys.BUCKET_SETTINGS):
        assert len(list(txn.scan(prefix, prefix_end(prefix)))) == 1


def test_settings_end_with_the_last_name(txn: Txn) -> None:
    linked, plain = mkdir(txn, b"directory"), mkdir(txn, b"buckets/plain")
    for name, ino in (("one", linked), ("two", linked), ("three", plain)):
        put_link(txn, name, ino)
        put_settings(txn, ino, PUBLIC)
    buckets.delete_link(txn, "one")
    buckets.delete_link(txn, "three")
    assert get_settings(txn, linked) == get_settings(txn, plain) == PUBLIC
    buckets.delete_link(txn, "two")
    assert get_settings(txn, linked) == BucketSettings()
