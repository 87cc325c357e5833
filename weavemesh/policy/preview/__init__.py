"""Compares two versions of the policies over all that runs in the mesh, before `weavemesh apply` signs a change."""
