"""A pass opens what it was made for, as it was made, until it expires."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dfslib.errors import AccessDenied
from dfslib.security.access_tokens import (
    BLOCKS,
    EVERYTHING,
    LASTS_S,
    STEP_S,
    Scope,
    of_batch,
    of_file,
    of_grant,
    of_tree,
    of_write,
    require_access_token,
    sign_access_token,
)

KEY, OTHER = b"k" * 32, b"o" * 32
NOW = 1_800_000_000.0
WHATS: list[Scope] = [
    BLOCKS, of_batch(), of_batch(b"/a"), EVERYTHING, of_file(1, 2), of_file(12, 0), of_file(1, 3), of_tree(b"/a"),
    of_tree(b"/"),
    of_tree(b"/a", b"/a"), of_write(1), of_write(2),
    of_grant(1, 1, [("a", "http://a/")]), of_grant(1, 2, [("a", "http://a/")]), of_grant(1, 1, [("a", "http://b/")]),
]  # fmt: skip


@pytest.mark.parametrize("scope", WHATS, ids=repr)
def test_it_opens_nothing_else(scope: Scope) -> None:
    text = sign_access_token(KEY, scope, NOW)
    require_access_token(KEY, scope, text, NOW)
    for other in WHATS:
        if other != scope:
            with pytest.raises(AccessDenied):
                require_access_token(KEY, other, text, NOW)
    with pytest.raises(AccessDenied):
        require_access_token(OTHER, scope, text, NOW)


@given(st.floats(min_value=0, max_value=4e9))
def test_it_lasts_an_hour_at_least_and_stays_the_same_for_a_while(now_s: float) -> None:
    text = sign_access_token(KEY, BLOCKS, now_s)
    end = require_access_token(KEY, BLOCKS, text, now_s)
    assert now_s + LASTS_S - 1 <= end <= now_s + LASTS_S + STEP_S
    assert require_access_token(KEY, BLOCKS, text, end - 0.001) == end
    with pytest.raises(AccessDenied, match="expired"):
        require_access_token(KEY, BLOCKS, text, end)
    begin = now_s // STEP_S * STEP_S
    assert len({sign_access_token(KEY, BLOCKS, begin + part * STEP_S / 10) for part in range(10)}) == 1


@given(st.data())
def test_no_letter_of_it_can_be_changed(data: st.DataObject) -> None:
    text = sign_access_token(KEY, BLOCKS, NOW)
    at = data.draw(st.integers(0, len(text)))
    removed = data.draw(st.integers(0, 2))
    changed = text[:at] + data.draw(st.text(max_size=3)) + text[at + removed :]
    if changed != text:
        with pytest.raises(AccessDenied):
            require_access_token(KEY, BLOCKS, changed, NOW)


@given(st.text(st.characters(exclude_categories=())))
def test_what_is_none_is_refused(text: str) -> None:
    with pytest.raises(AccessDenied):
        require_access_token(KEY, BLOCKS, text, NOW)
