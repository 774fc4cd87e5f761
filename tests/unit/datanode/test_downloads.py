"""What a datanode reports about downloads is bounded, and errs on the side of keeping blocks."""

from __future__ import annotations

from dfslib.datanode.downloads import Downloads
from dfslib.wire.messages import DOWNLOADERS_MAX, DOWNLOADING_MAX


class Layout:
    def __init__(self, blocks):
        self.blocks = frozenset(blocks)


def test_blocks_are_needed_during_a_download_and_shortly_after():
    now = [0.0]
    downloads = Downloads(lambda: now[0])
    with downloads.running(Layout([2, 1, 2])):
        now[0] += 1000
        assert downloads.needed_blocks() == [1, 2]
    now[0] += 1
    assert downloads.needed_blocks() == [1, 2]
    now[0] += 10
    assert downloads.needed_blocks() == []


def test_archives_and_huge_files_may_need_any_block():
    for layout in (None, Layout(range(DOWNLOADING_MAX + 1))):
        downloads = Downloads(lambda: 0.0)
        with downloads.running(layout):
            assert downloads.needed_blocks() is None


def test_invented_clients_fit_in_a_heartbeat():
    downloads = Downloads(lambda: 0.0)
    for number in range(2000):
        downloads.meter(f"pass=x&by={number}")(1)
    counts = downloads.take_counts()
    assert (len(counts), sum(counts.values())) == (DOWNLOADERS_MAX, 2000)
    assert downloads.take_counts() == {}
