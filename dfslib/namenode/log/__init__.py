"""The metadata log: its port, its back ends (local segments, Raft, Redis, PostgreSQL) and its cursors."""
