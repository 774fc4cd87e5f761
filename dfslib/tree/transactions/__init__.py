"""The transactions that the rules run on: their interface, their write buffer, and the hash chain of commits."""
