"""The versions of this build. Imports nothing, so that `dfs --version` is quick."""

VERSION = "0.4.0"
"""The release, as in pyproject.toml."""
FORMAT_VERSION = 11
"""The version of all stored data. Older data is migrated when it is opened (migrations/); newer data is refused."""
PROTOCOL_VERSION = 11
"""The version of the protocol between namenodes, datanodes, exporters and mounts. Peers with another are refused.

The public HTTP API has its own version (wire/routes.py).
"""
