"""DFS for Python programs: `from dfs import HttpNameNode`.

    dfs = HttpNameNode("http://localhost:8180/")
    dfs.write_text("/hello", "Hello, world!")
    print([entry.name for entry in dfs.ls("/")], dfs.read_text("/hello"))

The module `http_client` exports the same names.
"""

from typing import TYPE_CHECKING, Any

from dfslib.version import VERSION

__version__ = VERSION

if TYPE_CHECKING:
    from dfslib.client.api import *  # noqa: F403
    from dfslib.client.api import __all__ as __all__
    from dfslib.client.async_namenode import AsyncNameNode as AsyncNameNode


def __getattr__(name: str) -> Any:
    """Import the client on first use, so that `python -m dfs` starts without loading it."""
    from dfslib.client import api

    return getattr(api, name) if name in ("__all__", *api.__all__) else api.lazy_attribute(name)


def __dir__() -> list[str]:
    from dfslib.client import api

    return [*globals(), *api.__all__, "AsyncNameNode"]
