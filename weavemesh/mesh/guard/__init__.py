"""Keeps packets for the mesh and for routed networks from leaving this host unencrypted."""
