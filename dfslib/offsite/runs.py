"""A runner's side of a run: starts it at the namenode, keeps it alive, and reports how it has ended."""

from __future__ import annotations

import contextlib
import errno
import logging
import os
import socket
import threading
from collections.abc import Iterator
from typing import Final

import msgspec
from msgspec.structs import replace

from dfslib.client.administration import admin_request
from dfslib.client.bodies import Body
from dfslib.client.operations import query
from dfslib.client.transport import Transport
from dfslib.runtime.logs import event
from dfslib.wire import routes
from dfslib.wire.offsite import PROBLEM_MAX, OffsiteRun, StartRun, Task

log = logging.getLogger("dfs.offsite")

_REPORT_EVERY_S: Final = 5.0


class Run:
    """A run of the job `name`. Raises OSError: ETXTBSY if the job has another, and ESTALE if the task had to be due.

    The caller puts its figures in `result`.
    """

    def __init__(
        self, transport: Transport, name: str, task: Task, runner: str, *, if_due: bool = False, reads_all: bool = False
    ) -> None:
        self._transport = transport
        self._name = name
        start = StartRun(
            id=os.urandom(8).hex(), task=task, host=socket.gethostname(), runner=runner, if_due=if_due,
            reads_all=reads_all,
        )  # fmt: skip
        self.result = self._send("POST", start)
        self._refusal: OSError | None = None
        self._ended = threading.Event()

    def check(self) -> None:
        """Raise OSError if the namenode has ended the run, or its job was removed."""
        if self._refusal is not None:
            raise self._refusal

    @contextlib.contextmanager
    def reported(self) -> Iterator[None]:
        """Keep the run alive during the block, and then report its result or its error."""
        thread = threading.Thread(target=self._keep_alive, name="off-site reports", daemon=True)
        thread.start()
        try:
            yield
        except BaseException as error:
            self._ended.set()
            try:
                self._send("PUT", replace(self.result, ended_ns=0, problem=_describe(error)[:PROBLEM_MAX]))
            except OSError as unsent:  # the namenode ends a silent run by itself
                log.info(event("cannot report the failure", job=self._name, reason=unsent))
            raise
        self._ended.set()
        self.result = self._send("PUT", replace(self.result, ended_ns=0))
        thread.join()
        if self.result.problem:
            raise OSError(errno.ESTALE, self.result.problem)

    def _keep_alive(self) -> None:
        while not self._ended.wait(_REPORT_EVERY_S):
            try:
                self._send("PUT", replace(self.result, ended_ns=None))
            except OSError as error:
                if error.errno in (errno.ESTALE, errno.ENOENT, errno.EACCES):
                    self._refusal = error
                    return
                log.warning(event("cannot report to the namenode", job=self._name, reason=error))

    def _send(self, method: str, body: msgspec.Struct) -> OffsiteRun:
        data = Body(msgspec.json.encode(body))
        request = admin_request(method, routes.OFFSITE_RUN, query(name=self._name), body=data)
        return self._transport.call(request, OffsiteRun)


def _describe(error: BaseException) -> str:
    if isinstance(error, KeyboardInterrupt):
        return "the run was interrupted by a signal"
    text = str(error) or type(error).__name__
    if isinstance(error, OSError) and error.strerror:
        text = f"{os.fsdecode(error.filename)}: {error.strerror}" if error.filename else error.strerror
    return text.encode("utf-8", "replace").decode()
