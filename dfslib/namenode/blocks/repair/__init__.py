"""Repair and rebalancing: restores each block's replica count, and keeps the disks evenly filled."""
