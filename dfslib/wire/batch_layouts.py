"""Where the bytes of a batch's files lie, as a datanode asks for it and is told."""

from __future__ import annotations

import msgspec

from dfslib.wire.messages import BatchBody, LayoutBody


class LayoutsRequest(BatchBody, frozen=True):
    """`is_bounded`: the namenode may leave out long layouts, to keep its answer short. An older one leaves out none."""

    is_bounded: bool = False


class LayoutsBody(msgspec.Struct, frozen=True):
    """Of the files of a batch, in their order. Each has the extents of its part, and may lack the others. None: it is
    to be asked for alone."""

    layouts: list[LayoutBody | None]
