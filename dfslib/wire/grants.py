"""Encodes the `X-DFS-Grant` header, in which a mount lists the datanodes that must store a block."""

from __future__ import annotations

import base64
import binascii
from typing import Final

import msgspec

from dfslib.errors import InvalidArgument
from dfslib.wire import routes
from dfslib.wire.session import BlockGrant
from dfslib.wire.undecodable import UNDECODABLE

_decode: Final = msgspec.msgpack.Decoder(BlockGrant).decode


def encode_grant(grant: BlockGrant) -> str:
    return base64.urlsafe_b64encode(msgspec.msgpack.encode(grant)).decode()


def parse_grant(text: str) -> BlockGrant:
    """Decode the header. Raises InvalidArgument if it is malformed or has no targets."""
    try:
        grant = _decode(base64.b64decode(text, altchars=b"-_", validate=True))
    except (binascii.Error, ValueError, *UNDECODABLE) as error:
        raise InvalidArgument(f"{routes.HEADER_GRANT} is not a valid grant: {error}") from None
    require_targets(grant)
    return grant


def require_targets(grant: BlockGrant) -> None:
    """Raise InvalidArgument unless the grant lists at least one datanode, and none twice."""
    if not grant.targets or len({target.node for target in grant.targets}) != len(grant.targets):
        raise InvalidArgument(f"{routes.HEADER_GRANT} must list at least one datanode, and none twice")
