"""How a datanode, gateway or exporter gets its identity and keys, stores them, and signs its requests."""
