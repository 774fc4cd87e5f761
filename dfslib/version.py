"""The versions of this build. Imports nothing, so that `dfs --version` is quick."""

VERSION = "0.4.0"
"""The release, as in pyproject.toml."""
FIRST_FORMAT = 1
FORMAT_VERSION = 11
"""The version of all stored data. Older data is migrated when it is opened (migrations/); newer data is refused."""
PROTOCOL_VERSION = 11
"""The version of the protocol between namenodes, datanodes, exporters and mounts. Peers with another are refused.

It is independent of the format, and stays while messages grow as docs/protocol.md describes.
The public HTTP API has its own version (wire/routes.py).
"""


def too_new(what: str, format: int) -> str:
    """Return the error message for data that a newer release has written."""
    return (
        f"{what} has format {format}, and DFS {VERSION} reads formats up to {FORMAT_VERSION}: "
        "start the version that wrote it, or a newer one"
    )
