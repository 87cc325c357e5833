"""Carries the packets of tunnels over TLS where UDP is blocked. `finding.stream_demand` decides when."""
