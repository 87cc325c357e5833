"""Downloads the programs that tests would fetch on first use, because guests have no network."""

from tests.toolkit import podman, resolved, wireguard_go
from tests.toolkit.compose import compose_program
from tests.toolkit.conda import conda_program
from tests.toolkit.current_docker import current_programs
from tests.toolkit.current_nft import nft_of
from tests.toolkit.debian_packages import unpacked
from tests.toolkit.traefik import traefik_program

if __name__ == "__main__":
    compose_program()
    conda_program("nginx")
    traefik_program()
    resolved.unpack()
    nft_of("trixie")
    nft_of("sid")
    unpacked("firewalld", "trixie")
    current_programs()
    podman.installed()
    for version in wireguard_go.SUITES:
        wireguard_go.environment_for(version)
