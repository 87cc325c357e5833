"""Is Podman's network plugin: sets up the network, translates netavark's calls, and follows the containers."""
