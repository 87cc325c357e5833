"""What the probes and the control links together say about a peer: whether it is proven, slow, stopped or absent."""
