"""The wire format of connectivity checks, and the sockets that carry checks, probes and relayed packets."""
