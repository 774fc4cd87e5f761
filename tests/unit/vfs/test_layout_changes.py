"""A cached layout that is patched with committed extents maps every byte as a plain array would."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from dfslib.model import Attr, Extent, FileType
from dfslib.vfs.cache.layout import KnownExtents

SIZE = 40


@given(st.lists(st.lists(st.integers(0, SIZE), unique=True), max_size=5))
def test_later_commits_replace_only_the_bytes_that_they_cover(commits):
    layout, expected = KnownExtents(0, 0, [], {}), {}
    for block, cuts in enumerate(map(sorted, commits)):
        extents = [Extent(start, end - start, block, start) for start, end in zip(cuts[::2], cuts[1::2], strict=False)]
        layout = layout.with_changes(Attr(1, FileType.FILE, 0), extents[::-1], {})
        expected |= {at: (block, at) for one in extents for at in range(one.offset, one.end)}
    found = [
        (one.offset + at, (one.block, one.block_offset + at))
        for one in layout.find(0, SIZE)
        for at in range(one.length)
    ]
    assert found == sorted(expected.items())
