"""The root of all keys: an operator's secret, or one of this namenode's own that lies beside the metadata.

It is in no log, no copy and no backup of the metadata. A namenode that has lost it gives its datanodes new keys.
"""

from __future__ import annotations

from pathlib import Path
from random import Random

from dfslib.errors import InputOutput
from dfslib.runtime.disk import Disk
from dfslib.security.keys import KEY_BYTES, ROOT_FILE, Root, root_of


def open_root(folder: Path, secret: Root | None, chance: Random, disk: Disk) -> Root:
    """`secret`: the operator's, if there is one. `folder` is the metadata's. Raises InputOutput where the file there is
    no key any more, OSError."""
    if secret is not None:
        return secret
    path = folder / ROOT_FILE
    try:
        text = path.read_bytes().strip()
    except FileNotFoundError:
        text = chance.randbytes(KEY_BYTES).hex().encode()
        disk.replace_file(path, text + b"\n", private=True)
    if len(text) != 2 * KEY_BYTES:
        raise InputOutput(
            "this is no key: put the right file back, or remove it to have the datanodes given new keys", str(path)
        )
    return root_of(text)
