"""A signed request is done once, by whom it was made for, as it was made."""

from __future__ import annotations

from random import Random

from hypothesis import given
from hypothesis import strategies as st

from dfslib.security.signatures import Message, ReplayWindow, Signature, answer_mac, is_signed, parse_signature, sign

KEY, OTHER = b"k" * 32, b"o" * 32
UNSIGNED = Signature("a" * 32, "b" * 16, "c" * 16, "d" * 16, 7, "")
MESSAGE = Message("POST", "/cluster/report?x=1", b'{"node_id": 1}', "0a0b0c0d 1")


def test_it_is_read_as_it_was_written() -> None:
    signature = sign(KEY, UNSIGNED, MESSAGE)
    assert parse_signature(str(signature)) == signature
    assert is_signed(KEY, signature, MESSAGE)
    assert not is_signed(OTHER, signature, MESSAGE)


@given(st.data())
def test_no_byte_can_be_changed(data: st.DataObject) -> None:
    """Neither of the signature nor of what is signed."""
    signature = sign(KEY, UNSIGNED, MESSAGE)
    text = str(signature)
    at = data.draw(st.integers(0, len(text) - 1))
    changed = text[:at] + data.draw(st.characters()) + text[at + 1 :]
    if changed != text:
        found = parse_signature(changed)
        assert found is None or not is_signed(KEY, found, MESSAGE)
    body = bytearray(MESSAGE.body)
    body[data.draw(st.integers(0, len(body) - 1))] ^= data.draw(st.integers(1, 255))
    others = [
        MESSAGE._replace(body=bytes(body)),
        MESSAGE._replace(method="GET"),
        MESSAGE._replace(target=MESSAGE.target + "&"),
        MESSAGE._replace(about="0a0b0c0d"),
    ]
    assert not any(is_signed(KEY, signature, other) for other in others)


@given(st.text(st.characters(exclude_categories=())))
def test_what_is_none_is_told(text: str) -> None:
    assert parse_signature(text) is None


def test_an_answer_belongs_to_its_request() -> None:
    one = sign(KEY, UNSIGNED, MESSAGE)
    another = sign(KEY, UNSIGNED._replace(number=8), MESSAGE)
    macs = [answer_mac(key, to, body) for key in (KEY, OTHER) for to in (one, another) for body in (b"", b"{}")]
    assert len(set(macs)) == len(macs)


@given(st.integers(0, 2**32), st.integers(1, 2000))
def test_each_number_is_new_once_in_any_order(seed: int, count: int) -> None:
    numbers = list(range(1, count + 1)) * 2
    Random(seed).shuffle(numbers)
    heard, seen = ReplayWindow(), set[int]()
    for number in numbers:
        assert heard.is_new("a", number) == (number not in seen)
        seen.add(number)
    assert heard.is_new("b", 1)


def test_what_is_far_behind_counts_as_heard() -> None:
    heard = ReplayWindow()
    assert heard.is_new("a", 10**17)
    assert not heard.is_new("a", 1)
    assert heard.is_new("a", 10**17 - 1)
