"""The volume agent, which runs the volume plugin on each host of a stack (deploy/volumes.yml).

    the service's task   node.py ─┬─ servers.py ──── how this host's servers reach the namenode
                                  ├─ enrolment.py ── gets the token ──────────┐
                                  └─ container.py ── starts the container     │ the state volume (layout.py)
    ───────────────────────────────────────┼──────────────────────────────────┼───────────────────────────
    the privileged container         supervisor.py ── the plugin ── its mount processes

A Swarm service cannot be privileged, and its tasks stop at every update. So the task only enrols, and starts a plain
container for each image and set of settings. That one lives as long as its mounts, and needs no task to run.
"""
