"""Invented hosts that fill a limit of the address ring cost honest hosts nothing."""

from collections.abc import Callable

import pytest

from tests.simulation.ipam_inventors import ATTACKS, InventingSimulator, run_attack
from tests.toolkit.simulator import each_seed


@pytest.mark.parametrize("attack", ATTACKS)
@each_seed(1)
def test_honest_hosts_get_what_they_need(attack: Callable[[InventingSimulator], None], seed: int) -> None:
    run_attack(attack, seed)
