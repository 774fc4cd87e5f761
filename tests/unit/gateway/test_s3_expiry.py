"""Which multipart uploads the namenode drops."""

from __future__ import annotations

from dfslib.namenode.operations.objects import changes
from dfslib.namenode.operations.objects.multipart import find_expired
from dfslib.tree.create import make_root
from dfslib.tree.transactions.write_buffer import WriteBuffer
from dfslib.wire.objects import Multipart, Name
from tests.interleaving import memory_engine

WEEK_NS = 7 * 86400 * 10**9


def test_an_upload_ends_after_a_week_or_with_its_bucket() -> None:
    txn, settings, uploads = memory_engine().read(WriteBuffer), Multipart({}, {}, "", is_composite=False), []
    make_root(txn, 1)
    for bucket in ("kept", "removed"):
        changes.CreateBucket(Name(bucket), None, is_public=False).run(txn, 1)
        uploads.append(changes.BeginUpload(Name(bucket, b"key"), None, b"nonce", settings).run(txn, 1).attr.ino)
    assert (find_expired(txn, WEEK_NS), find_expired(txn, WEEK_NS + 1)) == ([], uploads)
    changes.DeleteBucket(Name("removed"), None, ()).run(txn, 2)
    changes.CreateBucket(Name("removed"), None, is_public=False).run(txn, 3)
    assert find_expired(txn, 4) == uploads[1:]
