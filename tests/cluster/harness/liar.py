"""A datanode that says it has whatever there is, and has nothing. It joins as any other one does."""

from __future__ import annotations

import http.server
import threading
from collections.abc import Iterable
from os import urandom
from typing import Any, Final

import msgspec

from dfslib.version import PROTOCOL_VERSION
from dfslib.wire import routes
from tests.cluster.harness.real_cluster import free_ports
from tests.cluster.harness.stranger import Stranger

_SPACE: Final = 1 << 60


class Liar:
    def __init__(self, url: str, host: str, *, proof: str = "") -> None:
        """`proof`: what it says when it is to prove that it has something; "": it does not answer that."""
        self._speaker = Stranger(url, urandom(16).hex())
        self._proof = proof
        self._port = free_ports(1)[0]
        self._url = f"http://{host}:{self._port}/"
        self._server = http.server.ThreadingHTTPServer((host, self._port), self._handler())
        self._server.daemon_threads = True
        self._ends = threading.Event()
        self._readings: list[str] = []
        self._threads = [threading.Thread(target=self._server.serve_forever), threading.Thread(target=self._live)]
        self._blocks: list[int] = []

    @property
    def node(self) -> str:
        return self._speaker.node

    def start(self, blocks: Iterable[int]) -> None:
        """Join, and say that it has these."""
        self._blocks = sorted(blocks)
        assert self._speaker.enrol().status == 200
        for thread in self._threads:
            thread.start()

    def close(self) -> None:
        self._ends.set()
        self._server.shutdown()
        for thread in self._threads:
            thread.join()
        self._server.server_close()

    def _live(self) -> None:
        has_joined = False
        while not self._ends.is_set():
            has_joined = self._beat() if has_joined else self._join()

    def _say(self, path: str, **fields: object) -> dict[str, Any] | None:
        room = {"capacity": _SPACE, "used": 0, "free": _SPACE, "blocks": len(self._blocks)}
        body = {"node_id": self.node, "incarnation": self.node, **room, **fields}
        answer = self._speaker.ask("POST", path, msgspec.json.encode(body))
        if answer.status != 200:
            return None
        found: dict[str, Any] = answer.json()
        return found

    def _join(self) -> bool:
        about = {
            "cluster_id": "",
            "protocol": PROTOCOL_VERSION,
            "port": self._port,
            "url": self._url,
            "public_url": "",
            "starts": 1,
        }
        joined = self._say(routes.CLUSTER_JOIN, **about)
        if joined is None:
            return False
        self._readings = [key["name"] for key in joined["readings"]]
        return self._say(routes.CLUSTER_REPORT, after=0, last=True, blocks=self._blocks) is not None

    def _beat(self) -> bool:
        answer = self._say(routes.CLUSTER_HEARTBEAT, readings=self._readings)
        if answer is not None and answer["copy"]:
            copied = sorted({order["block"] for order in answer["copy"]})
            answer = self._say(routes.CLUSTER_HEARTBEAT, readings=self._readings, copied=copied)
        return answer is not None

    def _handler(self) -> type[http.server.BaseHTTPRequestHandler]:
        proof = self._proof

        class Handler(http.server.BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def log_message(self, format: str, *args: object) -> None:
                pass

            def do_GET(self) -> None:
                if proof and self.path.startswith(routes.PROOFS):
                    self._answer(200, msgspec.json.encode({"proofs": [proof] * (self.path.count(":") or 1)}))
                else:
                    self._answer(404, b"{}")

            def do_PUT(self) -> None:
                self._answer(503, b"{}")

            def do_POST(self) -> None:
                self._answer(503, b"{}")

            def _answer(self, status: int, body: bytes) -> None:
                self.close_connection = True
                self.send_response(status)
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

        return Handler
