"""Errors for who sees no body."""

from __future__ import annotations

import pytest

from dfslib.errors import InvalidArgument
from dfslib.wire.error_headers import error_headers, message_in


@pytest.mark.parametrize(
    "text", ["50% of a\r\nX-Other: line", "größer", "größer " * 5000], ids=["lines", "letters", "long"]
)
def test_any_text_of_an_error_fits_a_header(text: str) -> None:
    headers = error_headers(InvalidArgument(text))
    assert all(value.isascii() and value.isprintable() and len(value) < 3100 for value in headers.values())
    assert message_in(headers)[:500] == text[:500]
