"""Runs off-site backups with restic, on a host that has the repository's secrets (docs/offsite.md).

    runner.py ─┬─ runs.py ──────── holds the job's run at the namenode, and reports its result
               ├─ workspace.py ─── the directory that restic sees: a mount at `files`, and `config.json`
               ├─ restoring.py ─── rebuilds a cluster, or restores one path
               └─ repository.py ── the backups in a repository ── restic.py ── secrets.py

In a stack, task.py is the service's task. It starts the container that may mount, in which container.py runs.
"""
