"""Exports and imports the cluster's configuration file."""

from __future__ import annotations

import errno
import mmap
import os
import shutil
import stat
import tempfile
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from typing import BinaryIO, Final

import msgspec
from msgspec.structs import replace

from dfslib.client.administration import admin_request
from dfslib.client.backups import save_privately
from dfslib.client.bodies import Body, LocalFile
from dfslib.client.operations import query
from dfslib.client.results import ConfigImport
from dfslib.client.transport import LONG_ANSWER_S, NoAnswer, Transport, error_of, read_all, read_some
from dfslib.errors import InvalidArgument
from dfslib.wire import config_file, routes
from dfslib.wire.config_file import END, SKIPPED_MAX, ConfigFile, Stage

_PIECE_BYTES: Final = 1 << 20
_PART_BYTES: Final = 1 << 20
"""The entries of files in one request: a few thousand, which take about a second."""


def export(transport: Transport, target: LocalFile, snapshot: str | None, *, force: bool) -> None:
    """Implements `HttpNameNode.export_config`."""
    if snapshot == "":
        raise OSError(errno.EINVAL, "the snapshot's name is empty: leave it out for the present state")
    request = admin_request("GET", routes.CLUSTER_CONFIG, query(snapshot=snapshot), snapshot)

    def fetch(file: BinaryIO) -> None:
        transport.retrying(request, partial(_fetch_once, transport, request.target, file))

    save_privately(target, fetch, force=force)


def _fetch_once(transport: Transport, target: str, file: BinaryIO, server: str) -> None:
    file.seek(0)
    file.truncate()
    url, tail = server[:-1] + target, b""
    response = transport.stream_with_token("GET", url, {}, answer_timeout_s=LONG_ANSWER_S)
    try:
        if response.status_code >= 400:
            raise error_of(response, read_all(response, url), url)
        while piece := read_some(response, url, _PIECE_BYTES):
            file.write(piece)
            tail = (tail + piece)[-len(END) :]
    finally:
        response.close()
    if tail != END:
        raise NoAnswer(url, "the configuration is incomplete", never_sent=False, number=errno.EBADMSG)


def load(transport: Transport, source: LocalFile, stage: str | None) -> ConfigImport:
    """Implements `HttpNameNode.import_config`."""
    if (wanted := (stage or Stage.AFTER).strip().lower()) not in list(Stage):
        raise ValueError(f"the stage must be 'before' or 'after', not {stage!r}")
    try:
        document = config_file.parse(_mapped(source))
        entries = zip(document.files, config_file.parse_files(document), strict=True)
        files = [raw for raw, one in entries if wanted == Stage.AFTER or one.precedes_files]
    except InvalidArgument as error:
        name = os.fspath(source) if isinstance(source, str | os.PathLike) else None
        raise OSError(errno.EINVAL, error.message, name) from None

    def send(part: ConfigFile, *, more: bool) -> ConfigImport:
        body, text = Body(msgspec.json.encode(part)), query(stage=wanted, more=more)
        request = admin_request("POST", routes.CLUSTER_CONFIG, text, body=body, answer_timeout_s=LONG_ANSWER_S)
        return transport.call(replace(request, headers={"Content-Type": "application/json"}), ConfigImport)

    parts, tables = list(_parts(files)), replace(document, files=[])
    if len(parts) <= 1:
        return send(replace(document, files=files), more=False)
    first = send(tables, more=True)  # the namenode checks the tables, and prepares the buckets
    results = [send(ConfigFile(dfs_config=document.dfs_config, files=part), more=True) for part in parts]
    results.append(send(tables, more=False))
    applied = sum((Counter(one.applied) for one in results), Counter[str]()) | Counter(first.applied)
    skipped = [text for one in reversed(results) for text in one.skipped][:SKIPPED_MAX]
    return ConfigImport(dict(applied), skipped, sum(one.skipped_count for one in results))


def _mapped(source: LocalFile) -> bytes | memoryview:
    """Return the rest of a file without reading it into memory. The mapping ends with the last reference to it."""
    with ExitStack() as stack:
        file = stack.enter_context(open(source, "rb")) if isinstance(source, str | os.PathLike) else source  # noqa: PTH123
        if file is source or not stat.S_ISREG(os.fstat(file.fileno()).st_mode):
            copy = stack.enter_context(tempfile.TemporaryFile())
            shutil.copyfileobj(file, copy)
            copy.flush()
            file = copy
        if not os.fstat(file.fileno()).st_size:
            return b""
        return memoryview(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ))


def _parts(files: Sequence[msgspec.Raw]) -> Iterator[list[msgspec.Raw]]:
    part: list[msgspec.Raw] = []
    size = 0
    for raw in files:
        part.append(raw)
        if (size := size + len(raw)) >= _PART_BYTES:
            yield part
            part, size = [], 0
    if part:
        yield part
