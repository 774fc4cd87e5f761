"""The datanode: stores immutable blocks on a volume, and serves blocks and whole files over HTTP."""
