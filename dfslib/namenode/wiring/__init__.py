"""Construction of the namenode's subsystems, one per module. node.py combines them."""
