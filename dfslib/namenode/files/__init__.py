"""Runs the operations by path for every protocol: stores their bodies, and splits long ones into short transactions."""
