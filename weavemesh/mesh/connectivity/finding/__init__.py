"""Finds the candidate paths to each peer, and chooses among them. This package does no I/O. Read `path_state` first."""
