"""Finds the commands in a text that the product prints."""

import re

PROGRAMS = frozenset(
    {"weavemesh", "kubectl", "helm", "docker", "systemctl", "journalctl", "timedatectl", "resolvectl", "sudo"}
    | {"ip", "ss", "wg", "nft", "conntrack", "sysctl", "firewall-cmd", "ufw", "modprobe", "lsmod", "dmesg"}
    | {f"{name}{kind}" for name in ("iptables", "ip6tables") for kind in ("", "-nft", "-legacy")}
    | {"chmod", "chown", "chattr", "lsattr", "mkdir", "rm", "mv", "df", "date", "which", "apt-get", "dnf"}
    | {"ssh", "curl", "dig", "getent", "openssl"}
)
PLACEHOLDER = re.compile(r"\b(?:HOST|NODE|NAME|ID|ADDRESS|PORT|BLOCK|COUNT|BYTES|URL|USER|FILE|DIR|RANGE)\b")
"""Matches a word that the reader replaces."""


def commands_in(text: str) -> list[str]:
    """Return the quoted parts of a text that begin with a program, or with the path of Python."""
    quoted = re.findall(r"`([^`]+)`", text)
    return [part for part in quoted if " " in part and (part.split()[0] in PROGRAMS or " -m pip " in part)]
