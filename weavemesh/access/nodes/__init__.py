"""Carries connections to the InternalIP addresses of Kubernetes nodes in other clouds through the mesh."""
