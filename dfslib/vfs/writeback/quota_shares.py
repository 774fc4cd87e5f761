"""What this mount may still add to each project without a request. data/quota_grants.py claims and returns it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from dfslib.model import InodeId
from dfslib.wire.quotas import UNLIMITED, Amount


@dataclass(slots=True)
class Share:
    """The mount's part of one project's quota.

    The spare amounts may be used only while `epoch` is current. `is_held` means that the namenode may have a grant
    that must be returned. `entering_bytes` are taken by writes that have not reached their buffer yet. `turn` is held
    during a claim.
    """

    spare_bytes: int = 0
    spare_files: int = 0
    epoch: int = -1
    is_held: bool = False
    entering_bytes: int = 0
    turn: asyncio.Lock = field(default_factory=asyncio.Lock)

    def give_up(self) -> Amount:
        """Return the spare amounts that the namenode has reserved, and keep none."""
        spare = self.spare_bytes, self.spare_files
        self.spare_bytes = self.spare_files = 0
        return Amount(*(0 if one > UNLIMITED // 2 else one for one in spare))


class QuotaShares:
    """`want` is called with a project whose spare files have run out."""

    def __init__(self) -> None:
        self.by_project: Final[dict[InodeId, Share]] = {}
        self.epoch = 0
        """Counts the times that quotas may have changed."""
        self.want: Callable[[InodeId], None] = lambda _: None

    def of(self, project: InodeId) -> Share:
        if (share := self.by_project.get(project)) is None:
            share = self.by_project[project] = Share()
        return share

    def take_bytes(self, project: InodeId, size: int) -> bool:
        """Take bytes from the spare amount, and return whether it had enough."""
        share = self.of(project)
        if share.epoch != self.epoch or share.spare_bytes < size:
            return False
        share.spare_bytes -= size
        return True

    def take_file(self, project: InodeId) -> bool:
        """Take an inode from the spare amount, and return whether it had one."""
        share = self.of(project)
        if share.epoch != self.epoch or not share.spare_files:
            self.want(project)
            return False
        share.spare_files -= 1
        return True
