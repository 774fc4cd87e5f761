"""Signals, kept back while one interpreter replaces another and imports, or while a process forks."""

import signal

SIGNALS = (signal.SIGINT, signal.SIGTERM)


def hold(*others: signal.Signals) -> None:
    """Keep Ctrl-C, SIGTERM and those others back, also in the program that replaces this one. There a command lets
    them in by `interruption.exit_on_signal`, and a server by `ServerSignals`."""
    signal.pthread_sigmask(signal.SIG_BLOCK, (*SIGNALS, *others))


def release() -> None:
    """Let Ctrl-C and SIGTERM in, also one that has come meanwhile."""
    signal.pthread_sigmask(signal.SIG_UNBLOCK, SIGNALS)
