"""`HttpDataNode`: block-level access to one datanode, for tools and tests. Use `HttpNameNode` for files."""

from __future__ import annotations

import os
import time
from pathlib import Path
from typing import Self

from dfslib.client.bodies import Body, Data
from dfslib.client.retrying import Timing
from dfslib.client.transport import GONE, HttpRequest, NoAnswer, Repeat, Transport
from dfslib.errors import DfsError
from dfslib.model import BlockId
from dfslib.security.access_tokens import EVERYTHING, sign_access_token
from dfslib.security.key_file import NAME, decode_keys
from dfslib.wire import messages, routes
from dfslib.wire.versions import Role


class HttpDataNode:
    """A client for one datanode. Methods raise OSError, or ConnectionError if it does not respond."""

    def __init__(
        self,
        url: str = "http://localhost:8181/",
        timeout_s: float = 30.0,
        timing: Timing | None = None,
        volume: str | os.PathLike[str] | None = None,
    ):
        """Create a client for the datanode at `url`, such as http://host:8181/. Does not connect yet.

        `volume` is the datanode's data directory, whose key authorises block operations. Without it only `ping_alive`
        works, and `metrics` if the cluster needs no tokens. If the datanode requires a client certificate, DFS_TLS_CERT
        and DFS_TLS_KEY supply it. Raises ValueError for an invalid URL.
        """
        self._transport = Transport(url, timeout_s, timing, Role.DATANODE)
        self._volume = volume

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.url!r})"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close idle connections."""
        self._transport.close()

    @property
    def url(self) -> str:
        return self._transport.url

    def _auth_headers(self) -> dict[str, str]:
        """Return the header with an access token signed by the volume's key. Raises OSError if that is unreadable."""
        if self._volume is None:
            return {}
        keys = decode_keys((Path(self._volume) / NAME).read_bytes()).keys
        return {routes.HEADER_PASS: sign_access_token(keys[-1].bytes, EVERYTHING, time.time())} if keys else {}

    def ping_alive(self) -> bool:
        """Return whether the datanode can serve requests. Tries once and never raises."""
        try:
            return self._transport.attempt(HttpRequest("GET", routes.HEALTHZ)).status == 200
        except (DfsError, NoAnswer):
            return False

    def has_block(self, block: BlockId) -> bool:
        """Return whether this datanode can serve the block."""
        try:
            self.block_size(block)
        except FileNotFoundError:
            return False
        return True

    def block_size(self, block: BlockId) -> int:
        """Return the block's size in bytes. Raises FileNotFoundError."""
        answer = self._transport.send(
            HttpRequest("HEAD", routes.block(block), headers=self._auth_headers(), filename=routes.block(block))
        )
        return int(answer.headers.get("Content-Length", "0"))

    def read_block(self, block: BlockId, offset: int = 0, length: int | None = None) -> bytes:
        """Read `length` bytes of a block, starting at `offset`. The datanode verifies their checksums.

        Raises FileNotFoundError, or ValueError for a negative offset or length.
        """
        if offset < 0 or (length is not None and length < 0):
            raise ValueError("offset and length must not be negative")
        if length == 0:
            return b""
        headers = self._auth_headers()
        if offset or length is not None:
            headers["Range"] = f"bytes={offset}-{'' if length is None else offset + length - 1}"
        return self._transport.send(
            HttpRequest("GET", routes.block(block), headers=headers, filename=routes.block(block))
        ).data

    def write_block(self, block: BlockId, data: Data, crc32c: int | None = None) -> int:
        """Store a block durably and return its size. Raises OSError(EBADMSG) if `crc32c` does not match.

        Blocks are immutable: raises FileExistsError if the block exists with different content.
        """
        headers = self._auth_headers() | ({} if crc32c is None else {routes.HEADER_CRC32C: f"{crc32c:08x}"})
        target = routes.block(block)
        answer = self._transport.send(HttpRequest("PUT", target, Body(data), headers, filename=target))
        return messages.decode(answer.data, messages.BlockBody).size

    def delete_block(self, block: BlockId) -> None:
        """Remove a block. Raises FileNotFoundError."""
        target = routes.block(block)
        self._transport.send(
            HttpRequest("DELETE", target, headers=self._auth_headers(), filename=target, done_codes=GONE)
        )

    def metrics(self) -> str:
        """Return the datanode's metrics in Prometheus format. Needs `volume` if the cluster requires tokens."""
        request = HttpRequest("GET", routes.METRICS, headers=self._auth_headers(), repeat=Repeat.ALWAYS)
        return self._transport.send(request).data.decode()
