"""What the key of a datanode that was approved is worth when the secret is replaced."""

from __future__ import annotations

import random
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from dfslib.model import BlockId
from dfslib.peer.enrolment.key_ring import KeyRing
from dfslib.peer.enrolment.trust import Trust
from dfslib.runtime.system import DISK
from dfslib.security import access_tokens
from dfslib.security.keys import Root, RootKey, mask_key, root_key_of
from dfslib.security.signatures import Message
from dfslib.wire.given_keys import OwnKeyBody
from dfslib.wire.messages import EnrolAnswer

OLD, NEW = root_key_of(b"a" * 20), root_key_of(b"b" * 20)
NODE, SALT, NOW_S = "1" * 32, "ab" * 8, 1000.0
OLD_KEY = OLD.of_datanode(NODE, SALT)


def started(folder: Path, *secrets: RootKey) -> Trust:
    volume: Any = SimpleNamespace(node_id=NODE, cluster_id="c")
    return Trust(volume, KeyRing(folder, DISK), Root(secrets), lambda: NOW_S, random.Random(1))


def approved(folder: Path) -> Trust:
    trust = started(folder, OLD, NEW)
    trust.challenged(f"life {OLD.name}")
    trust.enrolled(EnrolAnswer(SALT, OLD_KEY.hex()))
    trust.note_secret()
    return trust


def test_passes_of_before_are_good_for_a_while(tmp_path: Path) -> None:
    trust = approved(tmp_path)
    signed = trust.sign(Message("POST", "/"))
    assert signed is not None
    trust.set_root(NEW.name)
    key = mask_key(NEW.of_datanode(NODE, SALT), signed.key, f"{signed.signature.mac} own".encode())
    trust.install_key(OwnKeyBody(NEW.name, SALT, key.hex()), signed)
    assert trust.may_write(
        BlockId(5), access_tokens.sign_access_token(OLD_KEY, access_tokens.of_write(BlockId(5)), NOW_S)
    )


def test_who_has_the_old_secret_is_a_stranger_once_it_is_removed(tmp_path: Path) -> None:
    approved(tmp_path)
    trust = started(tmp_path, NEW)
    trust.challenged(f"impostor {OLD.name}")
    assert trust.is_untrusted_namenode
    assert trust.sign(Message("POST", "/")) is None
    assert not trust.has_key(access_tokens.sign_access_token(OLD_KEY, access_tokens.EVERYTHING, NOW_S))
