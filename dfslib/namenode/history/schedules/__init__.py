"""Takes automatic and scheduled snapshots, and deletes those that are due.

Every decision is checked again in the transaction that carries it out, so a new leader repeats nothing.
"""
