"""Keeps a host working where the mesh's range or a routed network overlaps the addresses around it."""
