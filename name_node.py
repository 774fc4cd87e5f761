"""The namenode class for `DFS_NODE_CLASS=name_node.NameNode`. It is implemented in dfslib.namenode."""

from dfslib.namenode.node import NameNode

__all__ = ["NameNode"]
