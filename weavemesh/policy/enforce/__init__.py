"""Compiles network policies to an nftables table, and keeps it up to date."""
