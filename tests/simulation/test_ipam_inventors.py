"""Invented hosts that fill a limit of the address ring cost honest hosts nothing."""

import pytest

from tests.simulation.ipam_inventors import ATTACKS, run_attack
from tests.toolkit.simulator import each_seed


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("attack", ATTACKS)
@each_seed(1)
def test_honest_hosts_get_what_they_need(attack, seed):
    run_attack(attack, seed)
