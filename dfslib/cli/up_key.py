"""The S3 key of `dfs up`. The namenode shows a secret only once, so the key is kept in the data directory."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final, NamedTuple

from dfslib.client.namenode import HttpNameNode
from dfslib.runtime.system import SYSTEM

KEY_FILE: Final = "s3.env"
_CONTENT: Final = re.compile(r"AWS_ACCESS_KEY_ID=(\w+)\nAWS_SECRET_ACCESS_KEY=([\w-]+)\n", re.ASCII)


class Key(NamedTuple):
    access_key: str
    secret_key: str


def provide_key(namenode: HttpNameNode, file: Path) -> Key:
    """Return the key in `file`, or replace it if it is missing, damaged or revoked. Raises OSError."""
    try:
        stored = _CONTENT.fullmatch(file.read_text("ascii", "replace"))
    except FileNotFoundError:
        stored = None
    if stored is not None and any(token.access_key == stored[1] for token in namenode.tokens()):
        return Key(stored[1], stored[2])
    made = namenode.create_s3_key(name="dfs up")
    content = f"AWS_ACCESS_KEY_ID={made.access_key}\nAWS_SECRET_ACCESS_KEY={made.secret_key}\n"
    try:
        SYSTEM.disk.replace_file(file, content.encode(), private=True)
    except OSError:
        namenode.revoke_token(made.id)  # otherwise each start would leave another unused key
        raise
    return Key(made.access_key, made.secret_key)
