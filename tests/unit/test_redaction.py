"""Credentials are removed from log lines, and ordinary names are not."""

from __future__ import annotations

import random

import pytest

from dfslib.runtime.redaction import redacted
from dfslib.security.tokens import TOKEN_BYTES, new_token


def test_tokens_keep_only_their_id():
    rng = random.Random(1)
    for _ in range(200):
        token = new_token(rng.randbytes(TOKEN_BYTES))
        assert redacted(f"a '/{token}/b'") == f"a '/{token[:13]}.../b'"
        assert redacted(token[:45]) == f"{token[:13]}..."
        encoded = "".join(f"%{ord(character):02X}" for character in token)
        assert redacted(encoded) == f"{encoded[:39]}..."
    assert redacted(f"/x?a=root_6b1f00.{'a' * 24}&b") == "/x?a=root_6b1f00....&b"


@pytest.mark.parametrize("line", ["/dfs_20270108_backup_of_the_database.sql", "/root_ca.crt", "Bearer TOKEN"])
def test_other_text_stays(line):
    assert redacted(line) == line


def test_ambiguous_escapes_do_not_stall_the_server():
    line = "dfs_12345678_" + "%252525" * 40
    assert redacted(line) == line
