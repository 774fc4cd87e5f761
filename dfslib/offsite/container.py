"""The first process of the runner's container in a stack (task.py).

It stores the secrets that arrive on its standard input in memory, and runs the schedule until that input ends.
"""

from __future__ import annotations

import base64
import json
import os
import select
import signal
import subprocess
import sys
from pathlib import Path
from typing import Final

from dfslib.runtime.checkout import command_of

SECRETS: Final = Path("/run/secrets")
_STEP_S: Final = 0.5


def main() -> int:
    SECRETS.mkdir(0o700, exist_ok=True)
    for name, encoded in json.loads(sys.stdin.buffer.readline()).items():
        (SECRETS / name).touch(0o600)
        (SECRETS / name).write_bytes(base64.b64decode(encoded))
    command = [*command_of("dfs"), "offsite", "run", "--scheduled", "--wait"]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL) as runner:
        signal.signal(signal.SIGTERM, lambda *_: runner.terminate())
        while runner.poll() is None:
            if select.select([0], [], [], _STEP_S)[0] and not os.read(0, 1):
                runner.terminate()
                break
    return runner.returncode


if __name__ == "__main__":
    sys.exit(main())
