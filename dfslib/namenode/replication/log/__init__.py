"""The metadata log: its interface, its back ends (local segments, Raft, Redis, PostgreSQL) and its cursors."""
