"""The cluster's identity, its members and its health."""
