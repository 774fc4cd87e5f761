"""Access control for the metrics of a datanode that listens beyond loopback, using the namenode's tokens.

The datanode has the namenode check each token. While the namenode is unavailable, the last accepted credentials stay
valid, since monitoring matters most then.
"""

from __future__ import annotations

import hmac
from hashlib import sha256

from dfslib.errors import AccessDenied, NoToken, Unavailable
from dfslib.peer.enrolment.namenode_client import NamenodeClient


class MetricsAccess:
    def __init__(self, namenode: NamenodeClient, *, is_public: bool) -> None:
        self._namenode = namenode
        self._is_public = is_public
        self._accepted = b""

    async def require(self, authorization: str) -> None:
        """Check that an Authorization header, which may be empty, permits reading the metrics.

        Raises NoToken, AccessDenied or Unavailable.
        """
        if not self._is_public:
            return
        if not (authorization.isascii() and authorization.isprintable()):
            raise NoToken("cannot read the metrics: the Authorization header holds no token")
        digest = sha256(authorization.encode()).digest()
        try:
            await self._namenode.check_monitor(authorization)
        except Unavailable:
            if not hmac.compare_digest(digest, self._accepted):  # the reason would reveal the namenode's address
                raise Unavailable("cannot check the token while the namenode is unavailable: try again") from None
        except (NoToken, AccessDenied):
            if digest == self._accepted:
                self._accepted = b""
            raise
        self._accepted = digest
