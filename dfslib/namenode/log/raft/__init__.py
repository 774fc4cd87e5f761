"""The log that namenodes share, kept by themselves: Raft (Ongaro, Consensus: Bridging Theory and Practice, 2014)."""
