"""The root key, from which all other keys are derived: the cluster secret, or else a file beside the metadata.

It is never written to a log, metadata archive or backup. A namenode that loses it issues new keys to its datanodes.
"""

from __future__ import annotations

from pathlib import Path
from random import Random

from dfslib.errors import InputOutput
from dfslib.runtime.disk import Disk
from dfslib.security.keys import KEY_BYTES, ROOT_FILE, Root, root_of


def open_root(folder: Path, secret: Root | None, chance: Random, disk: Disk) -> Root:
    """Return `secret` if it is set, or else the key in the metadata's `folder`, which is created if it is missing.

    Raises InputOutput if the key file is damaged, and OSError.
    """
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
            "the root key file is damaged: restore it, or remove it to issue new keys to the datanodes", str(path)
        )
    return root_of(text)
