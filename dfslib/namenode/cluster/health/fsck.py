"""The report of `dfs fsck`."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from dfslib.model import BlockId, InodeId, NodeId, format_block, is_in_snapshot
from dfslib.namenode.blocks.context import BlockContext
from dfslib.namenode.blocks.placement import is_misplaced
from dfslib.namenode.blocks.repair.shards import is_crowded, read_shard
from dfslib.namenode.cluster.health.census import Reach
from dfslib.namenode.history.snapshots.check import check
from dfslib.namenode.history.snapshots.locating import describe_shadow
from dfslib.tree import records, stripes, versions
from dfslib.tree.copies import wanted_copies
from dfslib.tree.lookup import path_of
from dfslib.tree.records import BlockRecord
from dfslib.tree.transactions.engine import ReadTxn
from dfslib.wire.messages import FsckBody, ProblemBody

_PROBLEMS_SHOWN: Final = 1000


def fsck(context: BlockContext, txn: ReadTxn) -> FsckBody:
    """Check every invariant of the metadata and the replicas of every block. Slow: call it in a thread."""
    lost: list[ProblemBody] = []
    others: list[ProblemBody] = []
    count = blocks = 0
    for found in _missing(context, txn):
        blocks += 1
        count += len(found)
        for problem in found:
            kept = others if problem.copies else lost
            if len(kept) < _PROBLEMS_SHOWN:
                kept.append(problem)
    for damage in check(txn):
        count += 1
        if len(others) < _PROBLEMS_SHOWN:
            where = f"inode {damage.ino}" if damage.ino is not None else ""
            block = "" if damage.block is None else format_block(damage.block)
            others.append(ProblemBody("metadata", where, damage.detail, block=block))
    totals = records.get_totals(txn)
    problems = _with_paths(txn, (lost + others)[:_PROBLEMS_SHOWN])
    return FsckBody(count == 0, totals.files + totals.directories, blocks, count, problems)


def _missing(context: BlockContext, txn: ReadTxn) -> Iterator[list[ProblemBody]]:
    """Yield the problems of each block in use: one for the block, or one for each file if it is unreadable."""
    reach = Reach.of(context.registry, context.clock.monotonic_s())
    domains = {node.id: node.domain for node in context.registry.all() if node.id in reach.expected}
    available = set(domains.values())
    for block, record in records.scan_blocks(txn):
        if not record.wants_copies:
            continue
        asked = wanted_copies(txn, block, context.replication)
        copies, wanted = reach.replicas(record.nodes, asked)
        if record.stripe and (asked == 1 or not copies):
            yield _shard_problems(txn, block, record, reach, domains)
            continue
        placed = [domains[node] for node in record.nodes if node in domains]
        if copies >= wanted and not is_misplaced(placed, asked, available):
            yield []
            continue
        users = [str(ino) for ino in records.scan_users(txn, block)]
        if copies:
            kind, detail = "missing copies", f"{copies} of {wanted} replicas are on live datanodes"
            if copies >= wanted:
                kind, detail = "misplaced", f"its {len(placed)} replicas are in too few failure domains: "
                detail += ", ".join(sorted(set(placed)))
            if len(users) > 1:
                detail += f"; {len(users) - 1} more files use the block"
            users = users[:1]
        elif record.nodes:
            away = ", ".join(node[:8] for node in record.nodes)
            kind, detail = "lost", f"every replica is on an unreachable datanode: {away}"
        else:
            kind, detail = "lost", "no datanode has a good replica; damaged ones are kept in quarantine"
        yield [ProblemBody(kind, ino, detail, format_block(block), copies, wanted) for ino in users or [""]]


def _shard_problems(
    txn: ReadTxn, block: BlockId, record: BlockRecord, reach: Reach, domains: dict[NodeId, str]
) -> list[ProblemBody]:
    """Return a shard's problems. `copies` and `wanted` count its stripe's shards; `copies` is 0 if it is lost."""
    shards, state = stripes.get_shards(txn, record.stripe), read_shard(txn, block, record)
    scheme, count = shards.stripe.scheme, shards.count_on(reach.readable)
    if not reach.readable.isdisjoint(record.nodes):
        if state is None or not is_crowded(state, domains):
            return []
        kind, detail = "misplaced", f"this shard of a {scheme} stripe shares a failure domain with another"
    elif count >= scheme.data or not record.live:
        kind, detail = (
            "missing copies",
            f"{count} of the {scheme.width} shards of a {scheme} stripe are on live datanodes",
        )
    else:
        detail = f"only {count} shards of a {scheme} stripe are on live datanodes; it needs {scheme.data}"
        users = records.scan_users(txn, block)
        return [ProblemBody("lost", str(ino), detail, format_block(block), 0, scheme.width) for ino in users]
    user = next((str(ino) for one in (block, *shards.stripe.shards) for ino in records.scan_users(txn, one)), "")
    return [ProblemBody(kind, user, detail, format_block(block), count, scheme.width)]


def _with_paths(txn: ReadTxn, problems: list[ProblemBody]) -> list[ProblemBody]:
    """Replace the inode numbers in `problems` by paths, as far as they have any."""
    return [replace(one, path=_path(txn, InodeId(int(one.path)))) if one.path.isdigit() else one for one in problems]


def _path(txn: ReadTxn, ino: InodeId) -> str:
    if is_in_snapshot(ino):
        return (describe_shadow(txn, ino) or b"(in a snapshot)").decode("utf-8", "replace")
    if (version := versions.find(txn, ino)) is not None:
        return (b"%b (in version @%d)" % (version.path, ino)).decode("utf-8", "replace")
    for parent, name in records.scan_names(txn, ino):
        if (directory := path_of(txn, parent)) is not None:
            return (directory + b"/" + name).decode("utf-8", "replace")
    return str(ino)
