"""Keys, access tokens and request signatures. Pure functions: callers supply time and randomness. No I/O."""
