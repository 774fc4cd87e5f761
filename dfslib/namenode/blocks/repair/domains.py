"""The failure domains of a cluster as the block index stores them: groups of datanodes, without names. Pure.

Names do not matter for placement, so renaming a domain or rebooting a machine does not cause a survey of all blocks.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from dfslib.model import NodeId
from dfslib.namenode.blocks.placement import is_misplaced

Groups = tuple[tuple[NodeId, ...], ...]


def group(domains: Mapping[NodeId, str]) -> Groups:
    """Group datanodes by domain. The result is empty if no block can be misplaced, because there is only one domain
    or each datanode has its own."""
    groups: dict[str, list[NodeId]] = {}
    for node in sorted(domains):
        groups.setdefault(domains[node], []).append(node)
    return tuple(map(tuple, groups.values())) if 1 < len(groups) < len(domains) else ()


def by_node(nodes: Collection[NodeId], groups: Groups) -> dict[NodeId, str]:
    """Return a name for the domain of each of `nodes`. A datanode that is in no group has a domain of its own."""
    grouped = {node: one[0] for one in groups for node in one}
    return {node: grouped.get(node, node) for node in nodes}


def only_shrinks(before: Groups, after: Groups) -> bool:
    """Return whether `after` is `before` without some datanodes. Such a change misplaces no block."""
    remaining = {node for nodes in after for node in nodes}
    return {tuple(node for node in nodes if node in remaining) for nodes in before} - {()} == set(after)


def is_crowded(holders: Collection[NodeId], wanted: int, groups: Groups) -> bool:
    """Return whether a block on `holders` has its `wanted` replicas, but in fewer failure domains than it could.

    `groups` lists the datanodes of each domain.
    """
    domains = [nodes[0] for holder in holders for nodes in groups if holder in nodes]
    return is_misplaced(domains, wanted, [nodes[0] for nodes in groups])
