"""Lets `./dfs.py` and `./server.py` run from a checkout without activating `.venv` first.

Any import here is paid twice, because a second interpreter follows. So it uses only modules that are already loaded.
"""

import os
import sys


def use_project_virtualenv(script: str) -> None:
    """Re-execute this command with the Python of the `.venv` next to `script`, if there is one.

    Do nothing inside a virtual environment, which the user has chosen. Exit with a one-line message if this user cannot
    access that Python, for example because it is in another user's home directory.
    """
    if sys.prefix != sys.base_prefix:
        return
    interpreter = os.path.join(os.path.dirname(os.path.realpath(script)), ".venv", "bin", "python")
    try:
        os.stat(interpreter)
    except PermissionError:
        reason = "links to a Python that you cannot access: recreate .venv with a system-wide Python"
        sys.exit(f"{os.path.basename(script)}: {interpreter} {reason}")
    except (FileNotFoundError, NotADirectoryError):
        return
    os.execv(interpreter, [interpreter, script, *sys.argv[1:]])
