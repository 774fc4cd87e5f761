"""Blocks signals while a process forks, or while it executes a new interpreter and imports its modules."""

import signal

SIGNALS = (signal.SIGINT, signal.SIGTERM)


def hold(*others: signal.Signals) -> None:
    """Block SIGINT, SIGTERM and `others`.

    They stay blocked across exec, until a command calls `interruption.exit_on_signal` or a server enters
    `ServerSignals`.
    """
    signal.pthread_sigmask(signal.SIG_BLOCK, (*SIGNALS, *others))


def release() -> None:
    """Unblock SIGINT and SIGTERM. A pending one is delivered now."""
    signal.pthread_sigmask(signal.SIG_UNBLOCK, SIGNALS)
