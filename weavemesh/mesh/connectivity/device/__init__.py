"""Sets the endpoints of the chosen paths on the WireGuard device."""
