"""When a host's Docker engine counts as dead, which makes it give up its volumes."""

import asyncio
import os
from pathlib import Path

import pytest
from msgspec.structs import replace

from dfslib.runtime.clocks import Clock
from dfslib.volumes import engine as engine_module
from dfslib.volumes.control import Hold
from dfslib.volumes.engine import Engine, Ping
from dfslib.volumes.processes import find_process

pytestmark = pytest.mark.skipif(not Path("/proc/self/stat").exists(), reason="needs /proc")


def process(*, running):
    """This process, or an earlier one that had the same id."""
    own = find_process(os.getpid())
    return own if running else replace(own, started=own.started - 1)


def verdicts(monkeypatch, caller, pings):
    """Return what `is_dead` says at each second in `pings`, if the socket then behaves as given."""
    now_s = 0

    async def ping(_):
        return pings[now_s]

    monkeypatch.setattr(engine_module, "ping", ping)
    engine = Engine(Path("docker.sock"), Clock(lambda: 0, lambda: now_s))
    if caller is not None:
        engine.called(caller)
    found = []
    for now_s in range(max(pings) + 1):
        engine.observe()
        if now_s in pings:
            found.append(asyncio.run(engine.is_dead()))
    return found


def test_crashed_engine_is_dead_after_ten_seconds(monkeypatch):
    assert verdicts(monkeypatch, process(running=False), {9: Ping.ABSENT, 10: Ping.ABSENT}) == [False, True]


def test_engine_that_was_restarted_with_live_restore_is_alive(monkeypatch):
    assert verdicts(monkeypatch, process(running=False), {60: Ping.ANSWERED, 62: Ping.SILENT}) == [False, False]


def test_hanging_engine_is_dead_ten_seconds_after_the_first_ping(monkeypatch):
    pings = dict.fromkeys((60, 63, 66, 69, 70), Ping.SILENT)
    assert verdicts(monkeypatch, process(running=True), pings) == [False, False, False, False, True]


def test_separate_slow_pings_do_not_add_up(monkeypatch):
    assert verdicts(monkeypatch, process(running=True), dict.fromkeys((0, 30, 60), Ping.SILENT)) == [False] * 3


def test_wrong_socket_does_not_make_a_running_engine_dead(monkeypatch):
    assert not any(verdicts(monkeypatch, process(running=True), dict.fromkeys(range(30), Ping.ABSENT)))


def test_caller_other_than_dockerd_is_never_dead(monkeypatch):
    assert verdicts(monkeypatch, None, {60: Ping.ABSENT}) == [False]


def test_dockers_hold_ends_with_the_engine_or_the_plugin():
    alive, gone = process(running=True), process(running=False)
    pairs = [(alive, alive), (gone, alive), (alive, gone), (None, gone)]
    assert [Hold("id", *pair).is_reliable() for pair in pairs] == [True, False, False, True]
