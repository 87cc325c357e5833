"""The difference between two tables' set elements is that of plain sets, however the elements are grouped."""

from random import Random

from tests.toolkit.simulator import each_seed
from weavemesh.linux.nftables.elements import element, group_of, missing


def random_table(random, numbers):
    """Return the addresses in each of two sets, and groups in which some of them are listed twice."""
    addresses = [set(random.sample(range(8), random.randrange(8))) for _ in numbers]
    groups = {}
    for number, members in zip(numbers, addresses, strict=True):
        for address in members:
            groups.setdefault(random.choice("abc"), []).extend([element(number, address)] * random.choice([1, 2]))
    return addresses, {name: group_of(elements) for name, elements in groups.items()}


@each_seed(5)
def test_each_missing_element_is_found_once(seed):
    random = Random(seed)
    for _ in range(100):
        old_numbers = random.choice([(0, 1), (1, 0), (5, 0)])
        wanted, wanted_groups = random_table(random, (0, 1))
        present, present_groups = random_table(random, old_numbers)
        keys = missing(wanted_groups, present_groups, dict(zip(old_numbers, (0, 1), strict=True)))
        for number in (0, 1):
            expected = [element(0, address) for address in wanted[number] - present[number]]
            assert sorted(keys.get(number, ())) == sorted(expected)
