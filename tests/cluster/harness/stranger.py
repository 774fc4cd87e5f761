"""Somebody who speaks to a namenode as datanodes do, with whatever key he has."""

from __future__ import annotations

from itertools import count
from os import urandom

from dfslib.security.signatures import Message, Signature, sign
from dfslib.wire import messages, routes
from dfslib.wire.messages import EnrolAnswer
from tests.cluster.harness.plain_http import Answer, call


class Stranger:
    def __init__(self, url: str, node: str, key: bytes = b"", salt: str = "") -> None:
        """`node`: the datanode for which he speaks."""
        self.node = node
        self.key, self.salt = key, salt
        self._url = url
        self._life = urandom(8).hex()
        self._numbers = count(1)

    def enrol(self) -> Answer:
        """Ask for a key, as a new datanode does, and use it if there is one."""
        answer = call(self._url, "POST", routes.CLUSTER_ENROL, b'{"node_id": "%b"}' % self.node.encode())
        if answer.status == 200:
            found = messages.decode(answer.body, EnrolAnswer)
            self.key, self.salt = bytes.fromhex(found.key), found.salt
        return answer

    def signature(self, method: str, path: str, body: bytes = b"") -> str:
        """For a request that may be sent now."""
        told = call(self._url, "GET", f"{routes.CLUSTER_LAYOUT}/1", X_DFS_Signature="?")
        life = told.headers[routes.HEADER_CHALLENGE.lower()].split()[0]
        unsigned = Signature(self.node, self.salt, self._life, life, next(self._numbers), "")
        return str(sign(self.key, unsigned, Message(method, path, body)))

    def ask(self, method: str, path: str, body: bytes | None = None) -> Answer:
        """Signed."""
        return call(self._url, method, path, body, X_DFS_Signature=self.signature(method, path, body or b""))
