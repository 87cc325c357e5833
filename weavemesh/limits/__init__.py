"""Limits that all peers share. When one is full, its largest user loses first. Start with `lineages`."""
