"""What a store that has metadata decides about the datanodes that it hears."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dfslib.model import NodeId
from dfslib.namenode.recovery.startup.decision import (
    STANDBY_S,
    Open,
    OpenStore,
    Outdated,
    Refuse,
    Report,
    UnconfirmedStore,
    Wait,
    decide,
)
from dfslib.tree.transactions.history import Relation
from dfslib.version import FORMAT_VERSION


def known(count: int) -> dict[NodeId, str]:
    return {NodeId(f"n{number}"): f"http://n{number}" for number in range(count)}


def heard(store: UnconfirmedStore, number: int | str, place: Relation, *, is_unverified=False, now_s=0.0) -> None:
    store.add(NodeId(f"n{number}"), Report(place, f"n{number} is {place.name}", is_unverified), now_s)


@pytest.mark.parametrize(("count", "needed"), [(0, 0), (1, 1), (2, 1), (3, 2), (4, 2), (5, 3), (7, 4)])
def test_half_of_the_datanodes_have_to_agree(count: int, needed: int) -> None:
    store = UnconfirmedStore(known(count))
    for number in range(needed):
        assert isinstance(decide(store, 0.0), Wait)
        heard(store, number, Relation.PAST)
    assert isinstance(decide(store, 0.0), Open)


def test_one_that_comes_again_or_is_not_known_does_not_count() -> None:
    store = UnconfirmedStore(known(3))
    for number in (0, 0, "x", "y"):
        heard(store, number, Relation.PAST)
    decision = decide(store, 0.0)
    assert isinstance(decision, Wait)
    assert "2 of its 3 datanodes" in decision.detail
    assert "(1 so far)" in decision.detail
    assert "missing datanodes: n1 at http://n1, n2 at http://n2" in decision.detail
    assert "dfs namenode open --force" in decision.detail
    heard(store, 2, Relation.PAST)
    assert isinstance(decide(store, 0.0), Open)


@pytest.mark.parametrize("number", [0, "not known"])
def test_one_that_has_gone_on_from_the_stores_end_is_enough(number: int | str) -> None:
    store = UnconfirmedStore(known(5))
    heard(store, 1, Relation.PAST)
    heard(store, number, Relation.LATER)
    assert decide(store, 0.0) == Outdated(f"n{number} is LATER")


def test_where_they_have_parted_most_datanodes_decide() -> None:
    store = UnconfirmedStore(known(4))
    heard(store, 0, Relation.DIVERGED)
    heard(store, 1, Relation.DIVERGED)
    heard(store, "not known", Relation.DIVERGED)
    decision = decide(store, 0.0)
    assert isinstance(decision, Wait)
    assert "n1 is DIVERGED" in decision.detail
    heard(store, 2, Relation.DIVERGED)
    assert isinstance(decide(store, 0.0), Outdated)


def test_where_half_have_parted_and_half_agree_it_is_served_and_they_are_refused() -> None:
    store = UnconfirmedStore(known(2))
    heard(store, 0, Relation.DIVERGED)
    assert isinstance(decide(store, 0.0), Wait)
    heard(store, 1, Relation.PAST)
    assert isinstance(decide(store, 0.0), Open)


@given(st.integers(1, 7), st.lists(st.tuples(st.integers(0, 9), st.sampled_from(Relation)), max_size=14))
def test_it_is_served_only_with_half_and_given_up_only_where_nothing_is_lost_or_most_say_so(
    count: int, words: list[tuple[int, Relation]]
) -> None:
    store = UnconfirmedStore(known(count))
    places: dict[int, Relation] = {}
    for number, place in words:
        places[number] = place
        heard(store, number, place)
    counted = [place for number, place in places.items() if number < count]
    decision = decide(store, 0.0)
    if Relation.LATER in places.values():
        assert isinstance(decision, Outdated)
    elif 2 * counted.count(Relation.PAST) >= count:
        assert isinstance(decision, Open)
    else:
        assert isinstance(decision, Outdated) == (2 * counted.count(Relation.DIVERGED) > count)


@given(st.lists(st.tuples(st.integers(0, 4), st.sampled_from(Relation))))
def test_nothing_is_given_up_for_those_that_are_doubted(words: list[tuple[int, Relation]]) -> None:
    store = UnconfirmedStore(known(3))
    for number, place in words:
        heard(store, number, place, is_unverified=True)
        assert not isinstance(decide(store, 0.0), Outdated)


@pytest.mark.parametrize("doubted", [2, "not known"])
def test_a_doubted_one_with_later_commits_holds_the_store_back(doubted: int | str) -> None:
    store = UnconfirmedStore(known(3))
    for number in (0, 1):
        heard(store, number, Relation.PAST)
    heard(store, doubted, Relation.LATER, is_unverified=True)
    assert isinstance(decide(store, 0.0), Wait)
    heard(store, 0, Relation.LATER)
    assert isinstance(decide(store, 0.0), Outdated)


def test_the_standby_gets_some_time_after_half_have_confirmed():
    store = UnconfirmedStore(known(3), has_standby=True)
    heard(store, 0, Relation.PAST, now_s=1.0)
    heard(store, 1, Relation.PAST, now_s=10.0)
    heard(store, 1, Relation.PAST, now_s=11.0)
    assert isinstance(decide(store, 9.9 + STANDBY_S), Wait)
    assert decide(store, 10.0 + STANDBY_S) == Open()
    heard(store, 2, Relation.PAST, now_s=11.0)
    assert decide(store, 11.0) == Open()


def test_a_group_needs_no_datanode_but_never_opens_a_newer_format():
    assert decide(UnconfirmedStore(known(3), is_newest=True), 0.0) == Open()
    assert isinstance(decide(UnconfirmedStore(known(3), FORMAT_VERSION + 1, is_newest=True), 0.0), Refuse)


@pytest.mark.parametrize(
    ("place", "is_unverified", "decision"),
    [
        (Relation.PAST, False, Open),
        (Relation.PAST, True, Open),
        (Relation.LATER, False, Outdated),
        (Relation.LATER, True, Refuse),
        (Relation.DIVERGED, False, Refuse),
        (Relation.DIVERGED, True, Refuse),
    ],
)
def test_a_datanode_joins_an_open_store(place, is_unverified, decision):
    assert isinstance(decide(OpenStore(), 0.0, Report(place, "", is_unverified)), decision)
