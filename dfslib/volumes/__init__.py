"""The Docker volume plugin of a host. It is two kinds of process, so that the plugin can restart under its containers.

    dockerd ── app.py ─┬─ catalog.py ── which volumes exist ── the namenode's records
                       └─ driver.py ── control.py ──┐                                         the plugin
    ────────────────────────────────────────────────┼───────────────────────────────────────────────────
                                  mount_process.py ─┴─ attachments.py ── one mount per volume  a mount process

Each plugin process starts its own mount process for new mounts. That one lives until its volumes are released.
"""
