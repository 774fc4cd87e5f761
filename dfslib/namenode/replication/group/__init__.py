"""Several namenodes with one log: how they form a group, change its members, and relay requests to the leader."""
