"""Passes as the namenode makes them: tests that speak to datanodes themselves show them."""

from __future__ import annotations

import json
import time
from pathlib import Path

from msgspec.structs import replace

from dfslib.security import access_tokens
from dfslib.security.key_file import NAME, decode_keys
from dfslib.security.keys import ROOT_FILE, root_key_of
from dfslib.wire import routes
from dfslib.wire.session import BlockGrant
from tests.cluster.harness.real_cluster import Cluster, Server
from tests.cluster.harness.stranger import Stranger


def leave(datanode: Server) -> str:
    """The pass for everything there."""
    return access_tokens.sign_access_token(key_of(datanode), access_tokens.EVERYTHING, time.time())


def leaves(datanode: Server) -> dict[str, str]:
    """As headers."""
    return {routes.HEADER_PASS: leave(datanode)}


def key_of(datanode: Server) -> bytes:
    return decode_keys((Path(datanode.env["DFS_FS_ROOT"]) / NAME).read_bytes()).keys[-1].bytes


def speaking_for(cluster: Cluster, datanode: Server) -> Stranger:
    """Somebody who has this datanode's key."""
    folder = Path(datanode.env["DFS_FS_ROOT"])
    key = decode_keys((folder / NAME).read_bytes()).keys[-1]
    return Stranger(cluster.url, json.loads((folder / "identity.json").read_text())["node_id"], key.bytes, key.salt)


def reading_key(cluster: Cluster) -> bytes:
    return root_key_of((cluster.folder / "namenode" / ROOT_FILE).read_bytes().strip()).of_reading()


def granted(cluster: Cluster, grant: BlockGrant) -> BlockGrant:
    """With the passes that belong to it."""
    now = time.time()
    keys = {f"{datanode.url}/": key_of(datanode) for datanode in cluster.datanodes}
    writing = access_tokens.of_write(grant.block)
    targets = [
        replace(one, writing=access_tokens.sign_access_token(keys[one.url], writing, now)) for one in grant.targets
    ]
    what = access_tokens.of_grant(grant.block, grant.required, [(target.node, target.url) for target in targets])
    return replace(grant, targets=targets, sending=access_tokens.sign_access_token(reading_key(cluster), what, now))
