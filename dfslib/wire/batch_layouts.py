"""The messages of `POST /cluster/layouts`, with which a datanode gets the layouts for a batch download."""

from __future__ import annotations

import msgspec

from dfslib.wire.messages import BatchBody, LayoutBody


class LayoutsRequest(BatchBody, frozen=True):
    """Datanode to namenode: request the layouts of a batch's files.

    With `is_bounded`, the namenode may omit long layouts to keep its response small.
    """

    is_bounded: bool = False


class LayoutsBody(msgspec.Struct, frozen=True):
    """Namenode to datanode: the layouts of a batch's files, in order.

    Each covers at least the requested range. None means that the layout must be requested separately.
    """

    layouts: list[LayoutBody | None]
