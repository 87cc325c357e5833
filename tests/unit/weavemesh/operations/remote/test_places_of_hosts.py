"""Tests `status` and `status places` on hosts in several places."""

import json

import pytest
from msgspec.structs import replace


@pytest.fixture
def clouds(mesh):
    for agent in mesh.agents.values():
        placed = zip(agent.state.peers, ("west", "east", "west"), strict=True)
        peers = tuple(replace(peer, place=place, tunnel="live") for peer, place in placed)
        agent.state = replace(agent.state, peers=peers)
    return mesh


def rows(output):
    return [" ".join(line.split()[:5]) for line in output.splitlines()[1:]]


def test_one_host_shows_its_own_tunnels_and_says_so(clouds):
    status, output, notes = clouds.run("status places", on="n1")
    assert (status, rows(output)) == (0, ["west west 1 of 1", "west east 1 of 1"])
    assert "`--on all`" in notes


def test_all_hosts_share_one_table(clouds):
    status, output, notes = clouds.run("status places --on all", on="n1")
    assert (status, rows(output), notes) == (0, ["east west 2 of 2", "west west 1 of 1"], "")


def test_a_host_that_cannot_be_asked_is_named_and_one_that_is_named_twice_counts_once(clouds):
    status, output, notes = clouds.run("status places --json --on n2,root@n2,off")
    answer = json.loads(output)
    assert (status, answer["hosts"], list(answer["unanswered"])) == (1, {"east": 1, "west": 2}, ["off"])
    assert [pair["tunnels"] for pair in answer["pairs"]] == [2]
    assert notes.startswith("no answer from off; off: ")


def test_no_answer_at_all_is_an_error(clouds):
    status, output, notes = clouds.run("status places --on off")
    assert status != 0 and not output and len(notes.splitlines()) == 1


def test_the_status_of_all_hosts_is_grouped_even_for_those_that_do_not_answer(clouds):
    clouds.login_script("n3", "exit 255")
    lines = clouds.run("status --on n1,n2,n3")[1].split("\n\n")[0].splitlines()[1:]
    firsts = [line if line.endswith(":") else line.split()[0] for line in lines]
    assert firsts == ["east (1 host):", "n2", "west (2 hosts):", "n1", "n3"]
