"""The datanode class for `DFS_NODE_CLASS=data_node.DataNode`. It is implemented in dfslib.datanode."""

from dfslib.datanode.node import DataNode

__all__ = ["DataNode"]
