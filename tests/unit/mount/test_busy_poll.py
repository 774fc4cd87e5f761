import itertools
import os

import pytest

from dfslib.mount.fuse.busy_poll import BusyPoll


@pytest.fixture
def pipe():
    ends = os.pipe()
    yield ends
    for end in ends:
        os.close(end)


def test_polling_backs_off_while_nothing_arrives_and_resumes_afterwards(pipe):
    ticks = itertools.count()
    poll = BusyPoll(lambda: next(ticks))  # each wait reads the clock twice
    poll.register(pipe[0])
    assert not any(poll.arrives_soon() for _ in range(1000))
    assert next(ticks) / 2 < 25
    os.write(pipe[1], b"x")
    assert any(poll.arrives_soon() for _ in range(65))
    assert all(poll.arrives_soon() for _ in range(10))
