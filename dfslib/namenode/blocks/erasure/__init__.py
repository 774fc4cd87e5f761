"""Erasure coding: the policies of directories, and the background work that encodes and decodes their blocks."""
