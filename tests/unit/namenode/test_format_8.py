"""The migration of ACLs and capabilities that older formats stored as plain extended attributes."""

import asyncio

import msgspec
import pytest

from dfslib.migrations import format_8
from dfslib.model import ROOT, FileType
from dfslib.tree import keys
from dfslib.tree.create import NewInode, create, make_root
from dfslib.tree.xattr import list_xattrs
from tests.acls import ACCESS, CAPABILITY, DEFAULT, NET_RAW, acl_value
from tests.interleaving import memory_engine

ACL = acl_value("u::rwx,u:7:rw-,g::r--,g:8:--x,m::r-x,o::r-x")
AFTER_CHMOD = acl_value("u::rw-,u:7:rw-,g::r--,g:8:--x,m::---,o::---")


@pytest.mark.parametrize(
    ("kind", "mode", "uid", "name", "value", "expected"),
    [
        (FileType.FILE, 0o755, 5, ACCESS, ACL, {ACCESS: ACL}),
        (FileType.FILE, 0o600, 5, ACCESS, ACL, {ACCESS: AFTER_CHMOD}),
        (FileType.FILE, 0o600, 5, ACCESS, acl_value("u::rwx,g::rwx,o::rwx"), {}),
        (FileType.FILE, 0o755, 5, ACCESS, ACL[:-8], {f"trusted.{ACCESS}": ACL[:-8]}),
        (FileType.DIRECTORY, 0o700, 5, DEFAULT, ACL, {DEFAULT: ACL}),
        (FileType.FILE, 0o755, 5, DEFAULT, ACL, {f"trusted.{DEFAULT}": ACL}),
        (FileType.FILE, 0o755, 0, CAPABILITY, NET_RAW, {CAPABILITY: NET_RAW}),
        (FileType.FILE, 0o755, 5, CAPABILITY, NET_RAW, {f"trusted.{CAPABILITY}": NET_RAW}),
        (FileType.FILE, 0o775, 0, CAPABILITY, NET_RAW, {f"trusted.{CAPABILITY}": NET_RAW}),
        (FileType.FILE, 0o755, 0, "security.NTACL", b"1", {"security.NTACL": b"1"}),
    ],
)
def test_a_value_takes_effect_or_is_kept_without_effect(kind, mode, uid, name, value, expected):
    def store_as_of_old(txn):
        make_root(txn, 1)
        attr = create(txn, ROOT, b"f", NewInode(type=kind, mode=mode, uid=uid), 1)
        txn.put(keys.inode(attr.ino), msgspec.msgpack.encode(msgspec.structs.astuple(attr)[:16]))
        txn.put(keys.xattr(attr.ino, name.encode()), value)
        return attr.ino

    engine = memory_engine()
    ino = asyncio.run(engine.transact(store_as_of_old))
    asyncio.run(engine.transact(format_8.STEP.apply))
    assert {key.decode(): data for key, data in engine.read(lambda txn: list_xattrs(txn, ino)).items()} == expected
