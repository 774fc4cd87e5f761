"""The options of an import, and its report. This module does not need boto3."""

from __future__ import annotations

import errno
import threading
from collections import Counter
from collections.abc import Callable
from typing import Final, NamedTuple

from dfslib.client.parallel import Progress
from dfslib.client.results import Result

_PROBLEMS_MAX: Final = 1000


class ImportProblem(Result, frozen=True):
    """Something that an import has not carried over. Without a `key`, it concerns the source's `bucket` as a whole."""

    bucket: str
    reason: str
    key: str = ""
    version_id: str = ""

    def __str__(self) -> str:
        version = f" (version {self.version_id})" if self.version_id else ""
        return f"{self.bucket}{'/' * bool(self.key)}{self.key}{version}: {self.reason}"


class ImportReport(Result, frozen=True):
    """What an import has done. The counts are of versions, which include plain objects and delete markers.

    `problems` has the first 1,000 of `problem_count`. `notes` describe differences that are no failures.
    """

    buckets: int = 0
    copied: int = 0
    copied_bytes: int = 0
    unchanged: int = 0
    updated: int = 0
    deleted: int = 0
    problem_count: int = 0
    problems: tuple[ImportProblem, ...] = ()
    notes: tuple[str, ...] = ()


class ImportIncomplete(OSError):
    """An import has ended without carrying everything over. `report` lists what is missing."""

    def __init__(self, report: ImportReport) -> None:
        super().__init__(errno.EIO, f"the import has {report.problem_count} problems, such as {report.problems[0]}")
        self.report = report

    def __reduce__(self) -> tuple[type[ImportIncomplete], tuple[ImportReport]]:
        return type(self), (self.report,)


class ImportOptions(NamedTuple):
    """See `HttpNameNode.import_s3`."""

    check: bool
    quick: bool
    delete: bool
    merge: bool
    decrypt: bool
    jobs: int
    rate_bytes_s: int | None
    progress: Progress | None
    on_problem: Callable[[ImportProblem], None] | None


class SourceKey(NamedTuple):
    """The key and region of the source. None stands for the environment's."""

    access_key: str | None
    secret_key: str | None
    region: str | None

    def __repr__(self) -> str:
        return "<source key>"  # keeps the secret out of logs and tracebacks


class Reporter:
    """Collects the report of an import in bounded memory. Thread-safe."""

    def __init__(self, on_problem: Callable[[ImportProblem], None] | None) -> None:
        self._on_problem = on_problem
        self._lock = threading.Lock()
        self._counts: Counter[str] = Counter()
        self._problems: list[ImportProblem] = []
        self._notes: dict[tuple[str, str], tuple[int, str]] = {}

    def count(self, **counts: int) -> None:
        """Add to these fields of the report."""
        with self._lock:
            self._counts.update(counts)

    def problem(self, problem: ImportProblem) -> None:
        with self._lock:
            self._counts["problem_count"] += 1
            if len(self._problems) < _PROBLEMS_MAX:
                self._problems.append(problem)
            if self._on_problem is not None:
                self._on_problem(problem)

    def note(self, bucket: str, text: str, key: str) -> None:
        """Count a remark about a key. The report has one line for all keys of a bucket with the same `text`."""
        with self._lock:
            count, first = self._notes.get((bucket, text), (0, key))
            self._notes[bucket, text] = count + 1, first

    def report(self) -> ImportReport:
        notes = tuple(
            f"{bucket}/{key}{f' (and {count - 1} more)' if count > 1 else ''} {text}"
            for (bucket, text), (count, key) in self._notes.items()
        )
        return ImportReport(**self._counts, problems=tuple(self._problems), notes=notes)
