"""Which multipart uploads the namenode drops."""

from __future__ import annotations

from dfslib.namenode.api.s3 import changes
from dfslib.namenode.operations.by_path.literal import any_entry, object_or_new, place_of
from dfslib.namenode.operations.by_path.multipart import find_expired
from dfslib.namenode.operations.by_path.uploads import BeginUpload
from dfslib.namenode.operations.scope import WHOLE
from dfslib.tree.create import make_root
from dfslib.tree.transactions.write_buffer import WriteBuffer
from dfslib.wire.objects import Multipart, Name
from tests.interleaving import memory_engine

WEEK_NS = 7 * 86400 * 10**9


def test_an_upload_ends_after_a_week_or_with_its_bucket() -> None:
    txn, settings, uploads = memory_engine().read(WriteBuffer), Multipart({}, {}, "", is_composite=False), []
    make_root(txn, 1)
    for bucket in ("kept", "removed"):
        changes.CreateBucket(place_of(Name(bucket), any_entry), is_public=False).run(txn, 1)
        uploads.append(
            BeginUpload(place_of(Name(bucket, b"key"), object_or_new), b"nonce", None, True, settings)
            .run(txn, 1)
            .attr.ino
        )
    assert (find_expired(txn, WEEK_NS), find_expired(txn, WEEK_NS + 1)) == ([], uploads)
    changes.DeleteBucket(place_of(Name("removed"), any_entry), WHOLE).run(txn, 2)
    changes.CreateBucket(place_of(Name("removed"), any_entry), is_public=False).run(txn, 3)
    assert find_expired(txn, 4) == uploads[1:]
