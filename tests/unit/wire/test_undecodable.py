"""Lists in lists in lists are a bad message as any other, wherever one is decoded."""

from __future__ import annotations

import base64
from collections.abc import Callable

import pytest

from dfslib.errors import InvalidArgument
from dfslib.wire import messages
from dfslib.wire.grants import parse_grant

_DEPTH = 2_000_000
"""Python 3.14 goes as deep as its stack lets it."""
_JSON = b'{"unknown":' + b"[" * _DEPTH
_GRANT = b"\x95\x01\x90\x01\xa0" + b"\x91" * _DEPTH
"""As msgpack: the four fields of a grant, and a fifth."""


@pytest.mark.parametrize(
    "decode",
    [lambda: messages.decode(_JSON, messages.ErrorBody), lambda: parse_grant(base64.b64encode(_GRANT).decode())],
    ids=["json", "msgpack"],
)
def test_such_a_message_is_refused(decode: Callable[[], object]) -> None:
    with pytest.raises(InvalidArgument, match=r"recursion|Stack overflow"):
        decode()


def test_such_an_answer_is_told_by_its_status() -> None:
    assert not messages.is_error(_JSON)
    assert messages.decode_error(_JSON, 503).code == "EUNAVAILABLE"
