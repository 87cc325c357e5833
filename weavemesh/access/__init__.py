"""Access to and from the mesh: routed networks, devices, invitations, other clouds' nodes and the signed mesh file."""
