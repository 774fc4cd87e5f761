"""The plugin's connection to the namenode: a client with a deadline, whose failures are DfsErrors."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from dfslib.client.async_namenode import AsyncNameNode
from dfslib.errors import DfsError, InputOutput, Unavailable
from dfslib.runtime.shown_token import TokenSource, token_of_file

WAIT_S: Final = 15.0
"""How long a call that needs the cluster waits for it: longer than a namenode's restart or a failover."""


class Cluster(NamedTuple):
    """`token` is the plugin's own, and `definitions` the directory in DFS whose volumes it serves.

    `host_root` is where the plugin finds the host's files, among them the token files of volumes.
    """

    url: str
    token: TokenSource | None
    definitions: str
    host_root: Path = Path("/")

    def locate(self, token_file: str) -> Path:
        """Return the path by which the plugin and its mount processes read a volume's token file."""
        return self.host_root / token_file.lstrip("/")

    @contextlib.asynccontextmanager
    async def client(self, timeout_s: float = WAIT_S, token_file: str | None = None) -> AsyncIterator[AsyncNameNode]:
        """Yield a new client, which reads the token again. Raises Unavailable if the block takes over `timeout_s`."""
        token = partial(token_of_file, self.locate(token_file)) if token_file else self.token
        try:
            async with asyncio.timeout(timeout_s), AsyncNameNode(self.url, 2 * timeout_s, token) as namenode:
                yield namenode
        except (TimeoutError, ConnectionError) as error:
            raise Unavailable(f"the cluster at {self.url} does not answer") from error
        except (OSError, ValueError) as error:
            if isinstance(cause := error.__cause__, DfsError):
                raise cause.again() from error
            raise InputOutput(str(error)) from error
