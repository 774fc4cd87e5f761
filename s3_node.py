"""The S3 gateway class for `DFS_NODE_CLASS=s3_node.S3Node`. It is implemented in dfslib.gateway."""

from dfslib.gateway.s3.node import S3Node

__all__ = ["S3Node"]
