"""Keys come from the root alone, and none of them tells of another one."""

from __future__ import annotations

import hmac

from hypothesis import given
from hypothesis import strategies as st

from dfslib.security.keys import KEY_BYTES, derived, joined, mask_key, root_key_of, root_of

SECRET = b"a secret of an operator"
FIELDS = st.lists(st.text() | st.binary(), max_size=4)


def test_derived_keys_are_those_of_rfc_5869() -> None:
    """Its first test has an output of one block and a bit; the first block is what we use."""
    prk = bytes.fromhex("077709362c2e32df0ddc3f0dc47bba6390b6c73bb50f9c3122ec844ad7c2b3e5")
    info = bytes.fromhex("f0f1f2f3f4f5f6f7f8f9")
    expanded = "3cb25f25faacd57a90434f64d0362f2a2d2d0a90cf1a5a4c5db02d56ecc4c5bf"
    assert hmac.digest(prk, info + b"\x01", "sha256").hex() == expanded
    assert derived(prk, "x") == hmac.digest(prk, joined("dfs", "x") + b"\x01", "sha256")


def test_every_key_is_another_one() -> None:
    root, others = root_of(SECRET, SECRET + b".").keys
    keys = [
        key
        for one in (root, others)
        for key in (one.key, one.of_reading(), one.of_reading(1), one.of_datanode("a", "b"), one.of_datanode("ab", ""))
    ]
    assert len({*keys, bytes(KEY_BYTES)}) == len(keys) + 1
    assert {len(key) for key in keys} == {KEY_BYTES}
    assert root.name != others.name
    assert root == root_key_of(SECRET)


@given(FIELDS, FIELDS)
def test_other_fields_are_another_text(some: list[str | bytes], others: list[str | bytes]) -> None:
    def same(fields: list[str | bytes]) -> list[bytes]:
        return [one.encode("utf-8", "surrogateescape") if isinstance(one, str) else one for one in fields]

    assert (joined(*some) == joined(*others)) == (same(some) == same(others))


@given(st.binary(min_size=32, max_size=32), st.binary(min_size=32, max_size=32), st.binary())
def test_a_hidden_key_is_found_by_who_has_the_other_one(given_key: bytes, key: bytes, once: bytes) -> None:
    sent = mask_key(given_key, key, once)
    assert sent != given_key
    assert mask_key(sent, key, once) == given_key
    assert mask_key(sent, key, once + b".") != given_key
