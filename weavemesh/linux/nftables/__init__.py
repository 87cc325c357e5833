"""Declared nftables tables: their rules as Python values, their encoding, and the guard that applies them."""
