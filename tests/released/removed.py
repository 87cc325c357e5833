"""What the snapshot has and this source lacks on purpose. Empty this list when the next release is recorded."""

REMOVED = {
    "--policy-from": r"commands: .* has no `--policy-from`|variables: `WEAVEMESH_POLICY_FROM`",
    "kubernetes alive": r"commands: `weavemesh kubernetes alive`",
    "kubernetes ready": r"commands: `weavemesh kubernetes ready`",
    "awaits_upgrade": r"(api|json): .*\.awaits_upgrade`",
    "host-too-old": r"problems: .*host-too-old",
    "policy-host-ambiguous": r"problems: .*policy-host-ambiguous",
    "policy-host-unknown": r"problems: .*policy-host-unknown",
    "options-emptied": r"problems: .*options-emptied",
    "nftables": r"(api|json): .*\.nftables`",
}
"""For each name, which CHANGELOG.md must give in backticks, a pattern for the complaints of test_offers.py."""
