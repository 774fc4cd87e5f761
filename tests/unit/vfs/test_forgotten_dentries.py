"""A name that the kernel was told to forget is suspect all the same where others change it a moment later."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from dfslib.model import ROOT, InodeId
from dfslib.runtime.clocks import Clock
from dfslib.vfs.cache.dentries import Dentries, Name

DIRECTORY, FILE, BESIDE = InodeId(5), InodeId(6), InodeId(7)


def forget_below(names: Dentries, directory: InodeId) -> None:
    """The kernel does so at once."""
    with names.forgetting_below(directory):
        pass


@pytest.mark.parametrize(("later_s", "is_suspect"), [(0.1, True), (60, False)])
@pytest.mark.parametrize("changed", [(DIRECTORY, b"file"), (ROOT, b"directory")])
def test_what_it_led_to(changed: tuple[InodeId, bytes], later_s: float, is_suspect: bool) -> None:
    now_s = 0.0
    names = Dentries(Clock(int, lambda: now_s), lambda ino: ino == DIRECTORY)
    names.learn(ROOT, b"directory", DIRECTORY)
    names.learn(DIRECTORY, b"file", FILE)
    names.learn(ROOT, b"beside", BESIDE)
    forget_below(names, DIRECTORY)
    assert not names.may_be_stale(FILE)
    now_s = later_s
    names.changed(*changed)
    assert names.may_be_stale(FILE) == is_suspect
    assert not names.may_be_stale(BESIDE)


def test_a_call_waits_for_longer_than_its_way_is_remembered() -> None:
    now_s = 0.0
    names = Dentries(Clock(int, lambda: now_s), lambda ino: ino == DIRECTORY)
    names.learn(ROOT, b"directory", DIRECTORY)
    names.learn(DIRECTORY, b"file", FILE)
    names.learn(ROOT, b"beside", BESIDE)
    forget_below(names, DIRECTORY)
    names.dropped(names.changed(ROOT, b"directory"))
    now_s = 60.0
    assert names.may_be_stale(FILE, since_s=0)
    assert not names.may_be_stale(BESIDE, since_s=0)


@pytest.mark.parametrize("name", [b"file", b"link"])
@pytest.mark.parametrize("is_asked", [False, True])
def test_each_name_of_a_file_may_be_moving(name: bytes, is_asked: bool) -> None:
    """Seed 3074251718 of `late_changes`."""
    names = Dentries(Clock(int, lambda: 0.0), lambda ino: ino == DIRECTORY)
    with names.moving([(DIRECTORY, name)], [None]):
        names.learn(DIRECTORY, b"file", FILE)
        names.learn(DIRECTORY, b"link", FILE)
        forget_below(names, DIRECTORY)
        assert names.is_moving(FILE, {FILE: (ROOT, b"third")} if is_asked else {})


@pytest.mark.parametrize("changed", [b"directory", b"beside"])
def test_each_way_to_a_file_may_be_suspect(changed: bytes) -> None:
    names = Dentries(Clock(int, lambda: 0.0), lambda ino: ino != FILE)
    for name, directory in ((b"directory", DIRECTORY), (b"beside", BESIDE)):
        names.learn(ROOT, name, directory)
        names.learn(directory, b"file", FILE)
        forget_below(names, directory)
    names.changed(ROOT, changed)
    assert names.may_be_stale(FILE)


@pytest.mark.parametrize("take", [Dentries.renamed, Dentries.unlinked])
def test_a_name_that_this_mount_has_taken_counts_no_more(take: Callable[[Dentries, Name], object]) -> None:
    """Else a second attempt by the file's only name is refused, and the program sees ESTALE."""
    names, old, new = (
        Dentries(Clock(int, lambda: 0.0), lambda ino: ino == DIRECTORY),
        (DIRECTORY, b"old"),
        (DIRECTORY, b"new"),
    )
    names.learn(*old, FILE)
    forget_below(names, DIRECTORY)
    take(names, old)
    names.learn(*new, FILE)
    with names.moving([new], [FILE]):
        assert not names.is_moving(FILE, {FILE: new})
