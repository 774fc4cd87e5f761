"""Who is answered ESTALE, once; and which inodes are suspect."""

from __future__ import annotations

import pytest

from dfslib.model import ROOT, Attr, FileType, InodeId
from dfslib.runtime import clocks
from dfslib.vfs.cache.dentries import Dentries, Name
from dfslib.vfs.filesystem import Caller, Handle
from dfslib.vfs.ops.estale_retries import OPEN_S, Found, Retries

X, Y, D, E = InodeId(5), InodeId(6), InodeId(7), InodeId(8)
ONE, TWO, UNKNOWN = Caller(0, 0, 10), Caller(0, 0, 11), Caller(0, 0, 0)
NAME = D, b"name"


class Clock:
    now_s = 100.0

    def monotonic_s(self) -> float:
        return self.now_s


def is_directory(ino: InodeId) -> bool:
    return ino in (D, E)


def found(ino: InodeId, handle: int | None = None) -> Found:
    return Found(Attr(ino, FileType.FILE, 0o644), None if handle is None else Handle(handle))


@pytest.fixture
def released() -> list[Handle]:
    return []


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def retries(released: list[Handle], clock: Clock) -> Retries:
    return Retries(clock, released.append)


@pytest.mark.parametrize("caller", [ONE, UNKNOWN])
def test_whoever_was_refused_and_looked_it_up_is_taken_whatever_others_do(retries: Retries, caller: Caller) -> None:
    assert retries.refuse(caller, X, OPEN_S)
    assert retries.refuse(TWO, Y, OPEN_S)
    retries.found(caller, NAME, found(Y))
    assert not retries.refuse(caller, Y, OPEN_S)


def test_whoever_comes_without_a_lookup_is_refused_once_each(retries: Retries) -> None:
    assert retries.refuse(ONE, X, OPEN_S)
    assert retries.refuse(TWO, X, OPEN_S)
    assert not retries.refuse(ONE, X, OPEN_S)  # from an open descriptor there is no name on the way
    retries.done(ONE)
    assert retries.refuse(ONE, X, OPEN_S)


def test_a_lookup_of_callers_without_a_number_is_good_for_one(retries: Retries) -> None:
    assert retries.refuse(UNKNOWN, X, OPEN_S)
    assert retries.refuse(UNKNOWN, X, OPEN_S)
    for _ in range(2):
        retries.found(UNKNOWN, NAME, found(X))
    assert [retries.refuse(UNKNOWN, X, OPEN_S) for _ in range(3)] == [False, False, True]


def test_a_name_that_is_not_there_ends_it_but_for_who_makes_it(retries: Retries) -> None:
    assert retries.refuse(ONE, X, OPEN_S)
    retries.found(ONE, NAME, found(D))
    retries.not_found(ONE, (E, b"new"))
    assert not retries.is_expected(ONE)
    assert not retries.refuse(ONE, E, OPEN_S, making=True)
    assert not retries.refuse(ONE, D, OPEN_S, making=True)
    assert retries.refuse(ONE, D, OPEN_S)


def test_a_way_is_resumed_down_from_a_name_that_is_back(retries: Retries, released: list[Handle]) -> None:
    assert retries.refuse(ONE, X, OPEN_S)
    retries.not_found(ONE, NAME)
    assert retries.must_ask(ONE, NAME)
    retries.found(ONE, NAME, found(E))
    retries.resumed.looks_into(ONE, E)
    retries.found(ONE, (E, b"y"), found(Y, 1))
    assert retries.resumed.asked(ONE) == {E: NAME, Y: (E, b"y")}
    assert [retries.resumed.include(ino) for ino in (D, E, Y)] == [False, True, True]
    retries.resumed.looks_into(ONE, ROOT)
    assert released == [1]
    assert not retries.resumed.include(E)
    assert not retries.must_ask(ONE, NAME)


@pytest.mark.parametrize(("misses", "is_resumed"), [(15, True), (16, False)])
def test_a_name_that_is_missing_again_and_again_ends_the_way(retries: Retries, misses: int, is_resumed: bool) -> None:
    assert retries.refuse(ONE, X, OPEN_S)
    for _ in range(misses):
        retries.not_found(ONE, NAME)
    retries.found(ONE, NAME, found(Y))
    assert bool(retries.resumed.asked(ONE)) == is_resumed


@pytest.mark.parametrize("changed", [NAME, (ROOT, b"link")])
def test_a_name_that_was_asked_for_is_not_suspect_however_late_the_answer(changed: Name) -> None:
    now_s = 0.0
    names = Dentries(clocks.Clock(int, lambda: now_s), is_directory)
    for name in (NAME, (ROOT, b"link")):
        names.learn(*name, Y)
    names.dropped(names.changed(*changed))
    now_s = 10.0
    assert names.may_be_stale(Y, since_s=0, asked={Y: NAME}) == (changed != NAME)


@pytest.mark.parametrize("changed", [NAME, (ROOT, b"d"), (ROOT, b"link")])
def test_a_name_that_was_asked_for_is_not_suspect_and_any_other_is(clock: Clock, changed: Name) -> None:
    names = Dentries(clock, is_directory)
    names.learn(ROOT, b"d", D)
    names.learn(ROOT, b"link", Y)
    names.learn(*NAME, Y)
    names.changed(*changed)
    assert names.may_be_stale(Y)
    assert names.may_be_stale(Y, asked={Y: NAME}) == (changed != NAME)


def test_a_directory_above_a_name_that_was_asked_for_is_suspect_when_both_have_changed(clock: Clock) -> None:
    names = Dentries(clock, is_directory)
    names.learn(ROOT, b"d", D)
    names.learn(*NAME, Y)
    names.changed(*NAME)
    names.changed(ROOT, b"d")
    assert names.may_be_stale(Y, asked={Y: NAME})


def test_a_file_that_was_asked_for_may_be_moving_by_another_name(clock: Clock) -> None:
    names = Dentries(clock, is_directory)
    names.learn(*NAME, Y)
    with names.moving([NAME], [Y]):
        assert not names.is_moving(Y, {Y: NAME})
        names.learn(ROOT, b"link", Y)
        assert names.is_moving(Y, {Y: NAME})


def test_what_is_kept_open_is_given_up_once(retries: Retries, released: list[Handle], clock: Clock) -> None:
    retries.found(ONE, NAME, found(X, 1))  # nobody expects it
    assert retries.refuse(ONE, X, OPEN_S)
    retries.found(ONE, NAME, found(X, 2))
    retries.found(ONE, NAME, found(Y, 3))
    assert released == [1, 2]
    retries.done(ONE)
    assert released == [1, 2, 3]
    assert retries.refuse(TWO, X, OPEN_S)
    retries.found(TWO, NAME, found(X, 4))
    clock.now_s += OPEN_S
    retries.expire()
    retries.expire()
    assert released == [1, 2, 3, 4]


def test_what_a_changed_name_led_to_is_suspect_and_all_below(clock: Clock) -> None:
    names = Dentries(clock, is_directory)
    names.learn(ROOT, b"d", D)
    names.learn(D, b"x", X)
    names.learn(ROOT, b"y", Y)
    drop = names.changed(ROOT, b"d")
    assert drop is not None
    assert drop.led_to == D
    names.learn(ROOT, b"e", D)
    clock.now_s += 1000  # as long as the kernel has not dropped it
    assert [names.may_be_stale(ino) for ino in (D, X, Y, ROOT)] == [True, True, False, False]
    names.dropped(drop)
    assert names.may_be_stale(X)
    clock.now_s += 1000
    assert not names.may_be_stale(X)


def test_there_is_one_way_to_what_others_have_made_and_two_to_what_they_have_moved(clock: Clock) -> None:
    names = Dentries(clock, is_directory)
    names.learn(ROOT, b"d", D)
    names.learn(D, b"e", E)
    names.changed(ROOT, b"d")
    way = [((D, b"e"), E), ((ROOT, b"d"), D)]
    assert names.walks_to(E) == [way]
    names.learn(ROOT, b"d", D)
    assert names.walks_to(E) == [way]
    assert not names.leads_to(E, names.find)
    names.changed(ROOT, b"d")
    names.learn(ROOT, b"moved", D)
    assert sorted(names.walks_to(E)) == [way, [way[0], ((ROOT, b"moved"), D)]]
    names.learn(E, b"ring", D)
    assert names.walks_to(E) == []


def test_a_name_that_the_kernel_never_had_makes_nothing_suspect(clock: Clock) -> None:
    names = Dentries(clock, is_directory)
    names.learn(ROOT, b"x", X)
    assert names.changed(ROOT, b"new") is None
    assert not names.may_be_stale(X)


def test_an_evicted_name_is_suspect_if_it_changes_before_the_kernel_has_expired_it(clock, monkeypatch):
    monkeypatch.setattr("dfslib.vfs.cache.dentries.NAMES_MIN", 2)
    names = Dentries(clock, is_directory)
    names.learn(ROOT, b"x", X)
    names.learn(ROOT, b"y", Y)
    names.learn(ROOT, b"d", D)
    with names.evicting(lambda ino: True) as evicted:
        assert evicted == [(ROOT, b"x")]
        clock.now_s += 30
        names.changed(ROOT, b"x")
    assert names.may_be_stale(X)
    assert not names.may_be_stale(Y)


def test_of_names_that_are_too_many_those_of_directories_stay(clock: Clock, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dfslib.vfs.cache.dentries.NAMES_MIN", 1)
    names = Dentries(clock, is_directory)
    names.learn(ROOT, b"d", D)
    names.learn(D, b"e", E)
    names.learn(E, b"x", X)
    with names.evicting(lambda ino: False):
        assert not names.of(X)
    names.changed(ROOT, b"made by others")
    assert not names.may_be_stale(E)
    names.changed(ROOT, b"d")
    assert names.walks_to(E) == [[((D, b"e"), E), ((ROOT, b"d"), D)]]


def test_what_has_lost_its_name_here_is_suspect_when_its_directory_is(
    clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("dfslib.vfs.cache.dentries.NAMES_MIN", 1)
    names = Dentries(clock, is_directory)
    names.learn(ROOT, b"d", D)
    names.learn(D, b"x", X)
    assert not names.may_be_stale(X)
    names.changed(ROOT, b"d")
    assert names.may_be_stale(X)


def test_a_way_leads_through_a_name_just_forgotten_and_later_ends_below_it(clock: Clock) -> None:
    names = Dentries(clock, is_directory)
    names.learn(ROOT, b"d", D)
    names.learn(D, b"e", E)
    with names.forgetting_below(ROOT):
        pass
    assert names.walks_to(E) == [[((D, b"e"), E), ((ROOT, b"d"), D)]]
    clock.now_s += 60
    assert names.walks_to(E) == [[((D, b"e"), E)]]
    assert names.walks_to(D) == [[]]


def test_the_way_to_a_directory_is_kept_however_many_names_are_in_it() -> None:
    names = Dentries(clocks.Clock(int, lambda: 0.0), is_directory)
    names.learn(ROOT, b"d", D)
    for number in range(100, 70_000):
        names.learn(D, b"%d" % number, InodeId(number))
    with names.evicting(lambda ino: False):
        assert names.find(D, b"100") is None
    assert names.leads_to(InodeId(number), names.find)


@pytest.mark.parametrize("others", [0, 10_000])
def test_a_suspicion_that_has_ended_counts_for_calls_from_before(clock: Clock, others: int) -> None:
    names = Dentries(clock, is_directory)
    came_s = clock.now_s
    for ino in (X, *range(100, 100 + others)):
        names.learn(ROOT, b"name", InodeId(ino))
        names.dropped(names.changed(ROOT, b"name"))
    clock.now_s += 30
    assert not names.may_be_stale(X, since_s=came_s + 2)
    assert names.may_be_stale(X, since_s=came_s)
    assert names.may_be_stale(Y, since_s=came_s) == bool(others), "of so many it is not known which they were"
