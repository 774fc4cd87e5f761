"""The exporter class for `DFS_NODE_CLASS=export_node.ExportNode`. It is implemented in dfslib.export."""

from dfslib.export.node import ExportNode

__all__ = ["ExportNode"]
