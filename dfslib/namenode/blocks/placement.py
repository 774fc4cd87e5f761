"""Chooses the datanodes for a new block. Pure and deterministic.

It uses weighted rendezvous hashing (Schindelhauer and Schomaker, 2005): each datanode's score is a hash of its id and
the block's, scaled by its free space, and the highest scores win. No table is needed, and a datanode that joins or
leaves affects only its own share.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Sequence
from hashlib import blake2b
from typing import NamedTuple

from dfslib.model import REPLICATION_ALL, BlockId, NodeId


class Candidate(NamedTuple):
    """A datanode that takes writes. `domain` is its failure domain; `free` is in bytes."""

    node: NodeId
    domain: str
    free: int


def place(candidates: Sequence[Candidate], block: BlockId, copies: int, near: Collection[NodeId] = ()) -> list[NodeId]:
    """Return up to `copies` datanodes for a block (all for REPLICATION_ALL), best first.

    No failure domain gets two replicas while another has none. The best datanode in `near`, those on the writer's host,
    comes first, because that replica crosses no network. It must have at least half of the mean free space, or one
    writer would fill it while the others stay empty.
    """
    ranked = sorted(candidates, key=lambda candidate: _score(candidate, block), reverse=True)
    free = sum(candidate.free for candidate in candidates)
    for index, candidate in enumerate(ranked if near else ()):
        if candidate.node in near and 2 * candidate.free * len(ranked) >= free:
            ranked.insert(0, ranked.pop(index))
            break
    if copies == REPLICATION_ALL or copies >= len(ranked):
        return [candidate.node for candidate in ranked]
    domains: set[str] = set()
    firsts: list[Candidate] = []
    others: list[Candidate] = []
    for candidate in ranked:
        (others if candidate.domain in domains else firsts).append(candidate)
        domains.add(candidate.domain)
    return [candidate.node for candidate in (firsts + others)[:copies]]


def is_misplaced(domains: Collection[str], wanted: int, available: Collection[str]) -> bool:
    """Return whether a block has enough replicas, but in fewer failure domains than it could have.

    `domains` has one entry for each replica that counts. `available` are the domains of all datanodes that count, which
    are those that are neither dead nor drained. A block that lacks replicas is under-replicated and not misplaced.
    """
    if wanted == REPLICATION_ALL or len(domains) < wanted:
        return False
    return len(set(domains)) < min(wanted, len(set(available)))


def _score(candidate: Candidate, block: BlockId) -> float:
    digest = blake2b(candidate.node.encode() + block.to_bytes(8, "big"), digest_size=8).digest()
    uniform = (int.from_bytes(digest, "big") + 0.5) / 2**64
    return max(1, candidate.free) / -math.log(uniform)
