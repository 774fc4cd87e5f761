"""DFS for Python programs.

from http_client import HttpNameNode

dfs = HttpNameNode("http://localhost:8180/")
dfs.tee("/hello", b"Hello, world!")
print([str(entry) for entry in dfs.ls("/")], dfs.cat("/hello"))
"""

from dfslib.client.api import *  # noqa: F403
from dfslib.client.api import __all__ as __all__
from dfslib.client.api import lazy_attribute as __getattr__  # noqa: F401
