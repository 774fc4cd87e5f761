"""Sessions of killed mounts, as the next one finds them."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from dfslib.peer.session.dead_sessions import DeadSessions
from dfslib.wire.session import DEAD_MAX

URL = "http://namenode:8180/"
KILLED = """
import os, signal, sys
from pathlib import Path
from dfslib.peer.session.dead_sessions import DeadSessions
kept = [DeadSessions([Path(sys.argv[1])], sys.argv[2]) for _ in range(int(sys.argv[3]))]
for number, one in enumerate(kept):
    one.note(str(number))
os.kill(os.getpid(), signal.SIGKILL)
"""


def test_the_dead_are_found_once_and_some_at_a_time(tmp_path: Path) -> None:
    count = DEAD_MAX + 3
    subprocess.run([sys.executable, "-c", KILLED, tmp_path, URL, str(count)], check=False)
    alive, after = DeadSessions([tmp_path], URL), DeadSessions([tmp_path], URL)
    alive.note("alive")
    assert DeadSessions([tmp_path], "http://another:8180/").find() == []
    first = after.find()
    assert len(first) == DEAD_MAX
    assert set(after.find()) == set(first), "the namenode may not have heard of them"
    after.have_ended()
    assert len(rest := after.find()) == 3
    assert {*first, *rest} == {str(number) for number in range(count)}
    after.have_ended()
    assert after.find() == []
