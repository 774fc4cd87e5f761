"""The result table of local.py and passthrough.py."""

from __future__ import annotations

import statistics
from collections.abc import Callable, Sequence
from typing import TypeVar

T = TypeVar("T")


def print_reads(
    paths: tuple[str, str],
    rows: Sequence[tuple[str, float, Callable[[T], None]]],
    rounds: int,
    measure: Callable[[Callable[[T], None]], tuple[float, ...]],
) -> None:
    """Print a table that compares two read paths and a local file.

    Each row is a label, the amount read, and the function that reads it. `measure` returns the seconds of the two paths
    and the local file, followed by the CPU seconds of the two paths.
    """
    usual, quicker = paths
    print(f"| what | {usual} | {quicker} | ratio | plain file | ratio to it | CPU s: {usual} / {quicker} |")
    print("|---|---|---|---|---|---|---|")
    for what, amount, read in rows:
        measured = [measure(read) for _ in range(rounds)]
        first, second, plain, first_cpu, second_cpu = map(statistics.median, zip(*measured, strict=True))
        columns = (
            what, f"{amount / first:,.0f}", f"{amount / second:,.0f}", f"{first / second:.2f}",
            f"{amount / plain:,.0f}", f"{plain / second:.2f}", f"{first_cpu:.2f} / {second_cpu:.2f}",
        )  # fmt: skip
        print(f"| {' | '.join(columns)} |", flush=True)
