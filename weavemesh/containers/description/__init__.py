"""Derives the description of a container from the facts that its engine's adapter reports."""
