"""Probes each tunnel from inside, for its liveness, its loss and its path MTU. Read `tunnel_prober` first."""
