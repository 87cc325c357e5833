"""The `nft` of other Debian releases."""

from tests.toolkit.debian_packages import command_of


def nft_of(suite):
    """Return the command that runs this release's `nft`."""
    return command_of("usr/sbin/nft", package="nftables", suite=suite)
