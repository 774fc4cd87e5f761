#!/usr/bin/env python3
"""Runs the node that `DFS_NODE_CLASS` names: see `server.py --help`, or dfslib.runtime.server."""

import os
import sys

if __name__ == "__main__":
    sys.path.insert(0, os.path.dirname(os.path.realpath(__file__)))  # PYTHONSAFEPATH omits it
    from dfslib.runtime.checkout import import_only_ours

    import_only_ours(__file__)
    import signal

    from dfslib.runtime.held_signals import hold
    from dfslib.runtime.virtualenv import use_project_virtualenv

    hold(signal.SIGHUP)
    use_project_virtualenv(__file__)
    from dfslib.runtime.packages import packages_needed

    with packages_needed(__file__):
        from dfslib.runtime.server import main

        sys.exit(main())
