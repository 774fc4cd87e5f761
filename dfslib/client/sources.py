"""Where a file can be read: at the datanode that the namenode names, or at another one where that failed. The bytes of
a small file that was written just now the namenode may give itself.

The namenode hears of a datanode that dies, but not of one that a client cannot reach, or whose disk hangs. Any
datanode answers for any file, so another one is tried. Behind a balancer all have one URL, and it is tried again.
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
from dfslib.wire import messages, routes
from dfslib.wire.servers import UNREACHED

_REDIRECTS: Final = (302, 303, 307, 308)


class Interrupted(Exception):
    """This attempt failed; another may succeed. `final`: by itself the answer is none that changes with time."""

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
    """An answer, and where it came from."""

    url: str
    response: Response


class Sources:
    """The URLs of one file's content, one at a time. `target` is the file's at the namenode."""

    def __init__(self, transport: Transport, target: str, filename: str | bytes) -> None:
        self._transport = transport
        self._target = target
        self._filename = filename
        self._failed: set[str] = set()
        self.url = ""

    def locate(self) -> None:
        """Ask where to read, unless that is known. Raises Interrupted where the namenode may answer later, and the
        OSError of its answer."""
        if not self.url and (content := self._ask_namenode({})) is not None:
            try:
                read_all(content.response, content.url)  # it may be other bytes that are wanted
            except NoAnswer as failure:
                raise Interrupted(failure) from failure
            finally:
                content.response.close()

    def get(self, headers: Mapping[str, str], answer_timeout_s: float) -> Source:
        """What the file's content is answered with, its body unread. Raises what `locate` does."""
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
        """What is at `url` did not give all that it was asked for: take another one next time."""
        if self.url:
            self._failed.add(_server(self.url))
            self._transport.renew_connections()  # those that are kept may lead to the same machine
        self.url = ""

    def served(self) -> None:
        """What is at `url` works: whatever failed before may be tried again after it."""
        self._failed.clear()

    def _ask_namenode(self, headers: Mapping[str, str]) -> Source | None:
        """Have the `url`, or the content itself."""
        server = self._transport.url
        url = server[:-1] + self._target
        try:
            response = self._transport.ask("GET", url, headers)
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
            return None
        except WrongServer as failure:
            raise failure.as_os_error() from failure
        except DfsError as refusal:  # before anything was asked
            raise os_error(refusal, self._filename) from refusal
        except (NoAnswer, Interrupted) as failure:
            self._transport.leave(server)
            raise failure if isinstance(failure, Interrupted) else Interrupted(failure) from failure

    def _refusal(self, response: Response, url: str) -> Exception:
        error = error_of(response, read_all(response, url), url)
        if isinstance(error, WrongServer):
            return error
        if isinstance(error, NoAnswer) or error.retryable:
            return Interrupted(error)
        return os_error(error, self._filename)

    def _another(self, url: str) -> str:
        """The same at a datanode that has not failed yet; at the one in `url` where there is none."""
        if _is_of_exporter(url):
            return url  # no other machine has it
        try:
            answer = self._transport.attempt(HttpRequest("GET", routes.CLUSTER))
            nodes = messages.decode(answer.data, messages.ClusterBody).nodes
        except (NoAnswer, DfsError):
            return url  # no more than advice was asked for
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
        return random.choice(others)  # else all readers that one datanode leaves would go to the same one


def _is_content(response: Response) -> bool:
    """Of a file, or that it has no such range: what else there is under its path has none."""
    return response.status_code == 416 or response.headers.get("Accept-Ranges") == "bytes"


def _is_of_exporter(url: str) -> bool:
    return urlsplit(url).path.startswith(routes.EXPORTS)


def _server(url: str) -> str:
    return urlsplit(url).netloc
