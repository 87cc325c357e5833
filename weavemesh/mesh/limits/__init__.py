"""Limits that all peers share. When a limit is reached, its heaviest consumer is penalised first.

Start with `lineages`. `FairShare` (for capacity) and `FairBucket` (for rates) are in `gossip.fair_share`, because the
gossip core needs them too. docs/internals/threat-model.md#how-limits-are-shared has the principle.
"""
