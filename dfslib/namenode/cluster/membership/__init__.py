"""Datanode membership: which datanodes belong to the cluster, which are alive, and the orders sent to them."""
