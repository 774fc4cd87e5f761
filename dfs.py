#!/usr/bin/env python3
"""The command line of DFS: see `dfs.py --help`, or dfslib.cli."""

import os
import sys

if __name__ == "__main__":
    try:
        sys.path.insert(0, os.path.dirname(os.path.realpath(__file__)))  # PYTHONSAFEPATH omits it
        from dfslib.runtime.checkout import import_only_ours

        import_only_ours(__file__)
        from dfslib.runtime.held_signals import hold
        from dfslib.runtime.virtualenv import use_project_virtualenv

        hold()
    except KeyboardInterrupt:
        sys.stderr.write("dfs: interrupted\n")
        sys.exit(130)
    use_project_virtualenv(__file__)
    from dfslib.runtime.packages import packages_needed

    with packages_needed(__file__):
        from dfslib.cli.starting import main

        sys.exit(main())
