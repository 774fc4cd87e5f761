"""The stored formats, and the steps that bring older metadata to the current one.

| format | what it added | step |
|---|---|---|
| 1 | the initial format | |
| 2 | request fingerprints, the hash chain of commits, block indexes | none: they are built where they are missing |
| 3 | datanode keys | none: a datanode without a key enrols when it joins |
| 4 | tokens, exports, immutable files | none: new keys only |
| 5 | a checksum with each value | format_5.py |
| 6 | the write-ahead log (release 0.2.0) | none: an absent log is an empty one |
| 7 | committed exclusive leases | none: new keys only |
| 8 | one log in segments; ACLs in the inode; extent pages | format_8.py; format_7_log.py reads old logs |
| 9 | snapshots, projects, and the index of names | format_9.py |
| 10 | S3 keys and erasure coding (release 0.3.0) | format_10.py |
| 11 | volumes (release 0.4.0) | format_11.py |

The format number is stored in the cluster record, in the header of each checkpoint and archived segment, and in
a datanode's `identity.json`. Every release checks it there and refuses a newer one, so it is raised even when no
data has to be converted.

A step names keys by their bytes and imports no schema, so it keeps working when the schema changes. The namenode runs
the steps before it serves (namenode/recovery/startup/migration.py).
"""

from __future__ import annotations

from typing import Final

from dfslib.migrations import format_5, format_8, format_9, format_10, format_11
from dfslib.migrations.step import Step

_STEPS: Final = (format_5.STEP, format_8.STEP, format_9.STEP, format_10.STEP, format_11.STEP)


def steps_from(format: int) -> list[Step]:
    """Return the migration steps that upgrade metadata from `format` to the current format, in order."""
    return [step for step in _STEPS if step.format > format]
