"""A cached layout that is patched with committed extents maps every byte as a plain array would."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from dfslib.model import Attr, Extent, FileType
from dfslib.peer.blocks.layout import KnownExtents, Layouts

SIZE = 40


@given(st.lists(st.lists(st.integers(0, SIZE), unique=True), max_size=5))
def test_later_commits_replace_only_the_bytes_that_they_cover(commits):
    layout, expected = KnownExtents(0, 0, [], {}), {}
    for block, cuts in enumerate(map(sorted, commits)):
        extents = [Extent(start, end - start, block, start) for start, end in zip(cuts[::2], cuts[1::2], strict=False)]
        layout.overwrite(extents[::-1], {}, {})
        expected |= {at: (block, at) for one in extents for at in range(one.offset, one.end)}
    found = [
        (one.offset + at, (one.block, one.block_offset + at))
        for one in layout.find(0, SIZE)
        for at in range(one.length)
    ]
    assert found == sorted(expected.items())


RANGES = st.tuples(st.integers(0, SIZE - 1), st.integers(1, 15)).map(lambda one: range(one[0], sum(one)))


@given(st.lists(st.tuples(st.booleans(), RANGES), max_size=20))
def test_spans_stay_current_while_they_are_learned_and_patched(steps):
    layouts, blocks, learned = Layouts(), {}, set()
    for version, (is_commit, span) in enumerate(steps):
        if is_commit:
            blocks |= dict.fromkeys(span, version)
            attr = Attr(1, FileType.FILE, 0, version=version)
            layouts.committed(attr, [Extent(span.start, len(span), version)], {}, {})
        else:
            extents = [Extent(at, 1, blocks[at]) for at in span if at in blocks]
            layouts.learn_span(span, KnownExtents(0, version, extents, {}))
            learned = {at for at in learned if layouts.find(at)} | set(span)
        for at in learned:
            layout, known_to = layouts.find(at)
            assert at < known_to
            assert [one.block for one in layout.find(at, at + 1)] == ([blocks[at]] if at in blocks else [])
            assert layout.version == version or not is_commit


def test_commits_do_not_grow_a_layout_without_limit():
    layouts, attr = Layouts(), Attr(1, FileType.FILE, 0)
    layout = KnownExtents(0, 0, [], {})
    layouts.learn_whole(layout)
    for block in range(1, 10_000):
        layouts.committed(attr, [Extent(0, 4096, block)], {}, {block: bytes(4096)})
        if block == 1000:
            assert (layout.deferred(1), layout.deferred(block)) == (b"", bytes(4096))
    assert layouts.find(0) is None
