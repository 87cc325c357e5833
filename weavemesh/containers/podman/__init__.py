"""Sets up the network `weavemesh` in Podman 5. The package `cni` connects its containers."""
