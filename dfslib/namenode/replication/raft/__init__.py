"""The Raft back end of the log (Ongaro, Consensus: Bridging Theory and Practice, 2014)."""
