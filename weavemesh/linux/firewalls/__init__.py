"""Other programs' firewalls: lets the mesh's traffic through them, or reports the one that drops it."""
