"""Choose the server to read a file from: the datanode that the namenode redirects to, or another if that fails.

The namenode may serve a small, recently written file itself. It notices a dead datanode, but not one that a client
cannot reach or whose disk hangs. Any datanode can serve any file, so the client tries another. Behind a load balancer
all datanodes share one URL, which is simply retried.
"""

from __future__ import annotations

import errno
import os
import random
from collections.abc import Mapping
from typing import Final, NamedTuple
from urllib.parse import urljoin, urlsplit

from dfslib.client.connections import Response
from dfslib.client.transport import HttpRequest, NoAnswer, Transport, WrongServer, error_of, os_error, read_all
from dfslib.errors import DfsError
from dfslib.security.access_tokens import READ_LASTS_S
from dfslib.wire import messages, routes
from dfslib.wire.servers import UNREACHED

_REDIRECTS: Final = (302, 303, 307, 308)
_MARGIN_S: Final = 10.0
"""The time allowed for the redirect and the next request to arrive."""


class Interrupted(Exception):
    """A read attempt failed, but another may succeed. `final`: the server reported a non-retryable error."""

    def __init__(self, failure: NoAnswer | DfsError) -> None:
        self.failure = failure
        self.final = isinstance(failure, DfsError) and not failure.retryable
        self.reason = str(failure)
        super().__init__(self.reason)

    def as_os_error(self, filename: str | bytes) -> OSError:
        if isinstance(self.failure, NoAnswer):
            return self.failure.as_os_error()
        return os_error(self.failure, filename)


class Source(NamedTuple):
    """An HTTP response with a file's content, and the URL that it came from."""

    url: str
    response: Response


class Sources:
    """Chooses the server from which one file is read, and fails over to other datanodes.

    `target` is the file's request path on the namenode.
    """

    def __init__(self, transport: Transport, target: str, filename: str | bytes) -> None:
        self._transport = transport
        self._target = target
        self._filename = filename
        self._failed: set[str] = set()
        self.url = ""
        self._renew_s = 0.0
        """When `url` may have expired. After a suspend the clock is behind, and the datanode's refusal renews it."""

    def locate(self) -> None:
        """Ask the namenode for the URL from which to read the file, unless that URL is already known.

        Raises Interrupted for a temporary failure, and otherwise the OSError that the namenode reports.
        """
        if not self.url and (content := self._ask_namenode({})) is not None:
            try:
                read_all(content.response, content.url)  # discard it: the caller may want another range
            except NoAnswer as failure:
                raise Interrupted(failure) from failure
            finally:
                content.response.close()

    def get(self, headers: Mapping[str, str], answer_timeout_s: float) -> Source:
        """Request the file's content and return the response with its body unread.

        Raises Interrupted for a temporary failure, and otherwise the OSError that the namenode reports.
        """
        if self._transport.timing.clock() >= self._renew_s:
            self.url = ""
        if not self.url and (content := self._ask_namenode(headers)) is not None:
            return content
        try:
            response = self._transport.stream("GET", self.url, headers, answer_timeout_s=answer_timeout_s)
        except NoAnswer as failure:
            if failure.never_sent and _is_of_exporter(self.url) and not self.url.startswith(self._transport.url):
                failure.reason += f"; {UNREACHED}"
            raise Interrupted(failure) from failure
        return Source(self.url, response)

    def failed(self) -> None:
        """Record that the current server failed, so that the next attempt uses another."""
        if self.url:
            self._failed.add(_server(self.url))
            self._transport.renew_connections()  # pooled connections may lead to the same machine
        self.url = ""

    def served(self) -> None:
        """Record that the current server works, and make servers that failed earlier eligible again."""
        self._failed.clear()

    def _ask_namenode(self, headers: Mapping[str, str]) -> Source | None:
        """Request the file from the namenode. Return the response if it has the content; otherwise set `url`."""
        server = self._transport.url
        url = server[:-1] + self._target
        try:
            response = self._transport.stream_with_token("GET", url, headers)
            if _is_content(response):
                return Source(url, response)
            try:
                if response.status_code >= 400:
                    raise self._refusal(response, url)
                if response.status_code not in _REDIRECTS:
                    raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR), self._filename)
                read_all(response, url)
            finally:
                response.close()
            found = urljoin(url, response.headers.get("Location", ""))
            self.url = self._another(found) if _server(found) in self._failed else found
            self._renew_s = self._transport.timing.clock() + READ_LASTS_S - _MARGIN_S
            return None
        except WrongServer as failure:
            raise failure.as_os_error() from failure
        except DfsError as refusal:  # raised before the request was sent
            raise os_error(refusal, self._filename) from refusal
        except (NoAnswer, Interrupted) as failure:
            self._transport.fail_over(server)
            raise failure if isinstance(failure, Interrupted) else Interrupted(failure) from failure

    def _refusal(self, response: Response, url: str) -> Exception:
        error = error_of(response, read_all(response, url), url)
        if isinstance(error, WrongServer):
            return error
        if isinstance(error, NoAnswer) or error.retryable:
            return Interrupted(error)
        return os_error(error, self._filename)

    def _another(self, url: str) -> str:
        """Return the same file URL on another datanode that has not failed yet, or `url` itself if there is none."""
        if _is_of_exporter(url):
            return url  # no other machine has it
        try:
            answer = self._transport.attempt(HttpRequest("GET", routes.CLUSTER))
            nodes = messages.decode(answer.data, messages.ClusterBody).nodes
        except (NoAnswer, DfsError):
            return url  # the list of datanodes is optional
        parts = urlsplit(url)
        address = parts.path + (f"?{parts.query}" if parts.query else "")
        others = [
            node.public_url.rstrip("/") + address
            for node in nodes
            if node.state in ("alive", "draining") and _server(node.public_url) not in self._failed
        ]
        if not others:
            self._failed.clear()
            return url
        return random.choice(others)  # spread a failed datanode's readers over the others


def _is_content(response: Response) -> bool:
    """Return whether a response is for a file's content (including a 416), and not a listing or a redirect."""
    return response.status_code == 416 or response.headers.get("Accept-Ranges") == "bytes"


def _is_of_exporter(url: str) -> bool:
    return urlsplit(url).path.startswith(routes.EXPORTS)


def _server(url: str) -> str:
    return urlsplit(url).netloc
