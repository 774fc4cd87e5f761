"""Two who have a directory each: whatever one does, nothing of the other's changes, and he is told nothing of it."""

from __future__ import annotations

import asyncio
import itertools
from collections import Counter
from random import Random

import pytest

from dfslib.errors import AccessDenied, DfsError
from dfslib.model import ROOT, Attr, FileType, InodeId, Rights
from dfslib.namenode.access.clients import Clients
from dfslib.namenode.operations.by_path.changes import Copy, Delete, FindWritable, Move, Put, Writable
from dfslib.namenode.operations.context import Context
from dfslib.namenode.operations.principal import THE_CLUSTER, Principal
from dfslib.namenode.operations.queries import GetAttr, ListXattrs
from dfslib.namenode.operations.scope import Scope
from dfslib.namenode.operations.service import Service
from dfslib.runtime.system import EXECUTOR
from dfslib.security.keys import root_of
from dfslib.tree import records
from dfslib.tree.attrs import AttrChange
from dfslib.tree.create import DEFAULT_DIRECTORY, NewInode, make_root
from dfslib.tree.operations.attributes import RemoveXattr, SetAttributes, SetXattr, Touch
from dfslib.tree.operations.contents import Write
from dfslib.tree.operations.names import Create, Link, MakeDirectories, RemovalKind
from dfslib.tree.operations.operation import Operation, Query
from dfslib.tree.operations.places import (
    ByPath,
    entry_itself,
    file_or_new,
    followed,
    name_itself,
    new_link,
    unfollowed,
)
from dfslib.tree.operations.targets import RequestPath, parse_target
from dfslib.tree.tokens import TokenRecord, put_token
from dfslib.tree.transactions.engine import ReadTxn
from tests.fixtures.memory_engine import MemoryEngine
from tests.interleaving import chance

OPERATIONS = 10_000
NAMES = ["mine", "yours", "a", "b", "c", "..", ".", ""]
FILE, DIRECTORY = NewInode(type=FileType.FILE, mode=0o644), NewInode(type=FileType.DIRECTORY, mode=0o755)
YOURS = ("/yours/a/b", "/yours/a/c", "/yours/b")


def somewhere(random: Random) -> RequestPath:
    names = random.choices(NAMES, k=random.randint(0, 5))
    return parse_target("/" + "/".join([random.choice(["mine", "mine", "mine", "yours", ""]), *names]))


def any_operation(random: Random) -> Operation | Query[object]:
    """As the routes of `/fs` make them (namenode/api/http/files/changes.py)."""
    one, other = somewhere(random), somewhere(random)
    to = ("/yours", "/yours/a/b", "../yours/b", "../..", "a", "/mine/b", "/mine/../yours")
    link = NewInode(type=FileType.SYMLINK, mode=0o777, target=random.choice(to).encode())
    parents = random.choice([False, True])
    choices: list[Operation | Query[object]] = [
        Create(ByPath(one, name_itself), DIRECTORY),
        Create(ByPath(one, new_link), link),
        Create(ByPath(one, new_link), link),
        MakeDirectories(one, DEFAULT_DIRECTORY),
        Delete(ByPath(one, entry_itself), random.choice(list(RemovalKind))),
        Move(ByPath(one, entry_itself), ByPath(other, name_itself)),
        Link(ByPath(one, unfollowed), ByPath(other, new_link)),
        Touch(ByPath(one, file_or_new)),
        Put(ByPath(one, file_or_new), parents=parents),
        Write(ByPath(one, followed), [], append=True),
        Copy(ByPath(other, followed), ByPath(one, file_or_new), parents),
        SetAttributes(ByPath(one, random.choice([followed, unfollowed])), AttrChange(mode=0o600)),
        SetAttributes(ByPath(one, followed), size=0),
        SetXattr(ByPath(one, followed), b"user.a", b"1"),
        RemoveXattr(ByPath(one, followed), b"user.a"),
        GetAttr(ByPath(one, random.choice([followed, unfollowed]))),
        ListXattrs(ByPath(one, followed)),
        FindWritable(ByPath(one, file_or_new), Put(ByPath(one, file_or_new))),
        FindWritable(ByPath(one, file_or_new), Put(ByPath(one, file_or_new), parents=True)),
    ]
    return random.choice(choices)


def below(txn: ReadTxn, directory: InodeId) -> dict[InodeId, Attr]:
    """All that is there, and the directory itself."""
    found = {directory: records.get_attr(txn, directory)}
    for _, dentry in records.scan_dentries(txn, directory):
        is_directory = dentry.type is FileType.DIRECTORY
        found |= below(txn, dentry.ino) if is_directory else {dentry.ino: records.get_attr(txn, dentry.ino)}
    return found


@pytest.mark.slow
def test_nothing_of_the_other_changes_or_is_told() -> None:
    async def run() -> Counter[str]:
        engine, seen = MemoryEngine(EXECUTOR), Counter[str]()
        clients = Clients(engine, root_of(b"root"), lambda: 1, demanded=None)
        service = Service(engine, itertools.count(1000).__next__, lambda: 1, clients)
        await engine.transact(lambda txn: make_root(txn, 1))
        for path in map(parse_target, YOURS):
            new = Put(ByPath(path, file_or_new), parents=True)
            await service.run(new, Context(who=THE_CLUSTER))
        await service.run(MakeDirectories(parse_target("/mine"), DEFAULT_DIRECTORY), Context(who=THE_CLUSTER))
        token = TokenRecord("00000001", b"", Rights.WRITE, (b"mine",), 1)
        await engine.transact(lambda txn: put_token(txn, token))
        context = Context(who=Principal(token.id, token.rights, Scope.at(token.path)))
        yours_ino = engine.read(GetAttr(ByPath(parse_target("/yours"), followed)).read).ino
        before = engine.read(lambda txn: below(txn, yours_ino))
        for _ in range(OPERATIONS):
            what = any_operation(random)
            told: object
            try:
                if isinstance(what, Operation):
                    told = (await service.run(what, context)).done.attr
                else:
                    told = service.look(what, context)
            except AccessDenied:
                seen["refused"] += 1
            except DfsError as error:
                seen[type(error).__name__] += 1
            else:
                seen["done"] += 1
                told = told.present if isinstance(told, Writable) else told
                assert not isinstance(told, Attr) or told.ino not in before, what
            assert engine.read(lambda txn: below(txn, yours_ino)) == before, what
        assert {name for name, _ in engine.read(lambda txn: list(records.scan_dentries(txn, ROOT)))} == {
            b"mine",
            b"yours",
        }
        return seen

    random = chance()
    seen = asyncio.run(run())
    assert min(seen["refused"], seen["done"]) > OPERATIONS // 20, seen
