"""A datanode volume with a key that the tests know, so that they can act as its namenode."""

from __future__ import annotations

from pathlib import Path
from random import SystemRandom

from dfslib.peer.enrolment.key_ring import KeyRing
from dfslib.peer.enrolment.volume import Volume
from dfslib.runtime.system import DISK
from dfslib.security import access_tokens
from dfslib.security.key_file import Key
from dfslib.wire import routes

KEY = Key("0" * 16, "2" * 16, "ab" * 32)
PASS = access_tokens.sign_access_token(KEY.bytes, access_tokens.EVERYTHING, now_s=1 << 40)
"""Opens everything at such a datanode, and does not expire."""
WITH_PASS = {routes.HEADER_PASS: PASS}


def make_keyed_volume(root: Path, cluster_id: str = "c1") -> None:
    """Does nothing if the volume has a cluster already."""
    volume = Volume.open(root, SystemRandom(), DISK)
    try:
        if not volume.cluster_id:
            volume.bind(cluster_id, 0)
            KeyRing(root, DISK).add(KEY)
    finally:
        volume.close()
