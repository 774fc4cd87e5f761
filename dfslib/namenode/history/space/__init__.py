"""The space of history: who holds it, what counts towards quotas, and what gives way when disks fill up."""
