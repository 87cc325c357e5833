"""The dashboard and the alerts use metrics that exist, and the alerts fire when they should, not at a restart."""

import json
import re
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml
from prometheus_client.parser import text_string_to_metric_families

from scripts.reference import FULL_COUNTS, full_report
from weavemesh.operations.metrics.exposition import exposition

MONITORING = Path(__file__).resolve().parents[3] / "deploy" / "monitoring"
ALERTS = MONITORING / "alerts.yaml"
BY_PROMETHEUS = {"job", "instance"}
"""The labels that Prometheus adds to each metric."""
VARIABLES = {"$host": ".*", "$__range": "1h", "$__rate_interval": "5m"}
"""Variables of the dashboard, with possible values."""


def samples():
    """The labels of all samples that an agent exports, by metric."""
    found = {"up": [{"job": "weavemesh"}]}
    for family in text_string_to_metric_families(exposition(full_report(), FULL_COUNTS).decode()):
        for sample in family.samples:
            found.setdefault(sample.name, []).append(sample.labels)
    return found


def alert_queries():
    """The name, the query and the texts of each alert."""
    for rule in yaml.safe_load(ALERTS.read_text())["groups"][0]["rules"]:
        yield rule["alert"], rule["expr"], " ".join(rule["annotations"].values())


def panel_queries():
    """The title, the query and the legend of each panel. The columns of a table count as its legend."""
    for panel in json.loads((MONITORING / "dashboard.json").read_text())["panels"]:
        columns = [
            f"{{{{{name}}}}}"
            for step in panel.get("transformations", ())
            for name in step["options"].get("include", {}).get("names", ())
            if name != "Value"
        ]
        for target in panel["targets"]:
            yield panel["title"], target["expr"], target.get("legendFormat", " ".join(columns))


QUERIES = [*alert_queries(), *panel_queries()]


@pytest.mark.parametrize(("query", "text"), [pytest.param(query, text, id=name) for name, query, text in QUERIES])
def test_each_metric_and_label_exists(query, text):
    exported = samples()
    used = re.findall(r"\b(weave\w*|process_\w+|up)\b(?:\{(.*?)\})?", query)
    assert used
    labels = set(BY_PROMETHEUS)
    for metric, matchers in used:
        assert metric in exported
        labels |= exported[metric][0].keys()
        for label, operator, value in re.findall(r'(\w+)(=~|!=|=)"(.*?)"', matchers):
            assert label in exported[metric][0].keys() | BY_PROMETHEUS
            if operator != "=~" and label not in BY_PROMETHEUS:
                assert value in {sample[label] for sample in exported[metric]}
    named = re.findall(r"(?:by|on|without|group_left) \((.*?)\)", query)
    shown = re.findall(r"\{\{ ?(?:\$labels\.)?(\w+) ?\}\}", text)
    assert {label for names in named for label in names.split(", ")} | set(shown) <= labels


def promtool(*arguments):
    """Run Prometheus' own checker."""
    if shutil.which("promtool") is None:
        pytest.skip("promtool is missing (Debian's package prometheus has it)")
    done = subprocess.run(["promtool", *arguments], capture_output=True, text=True, check=False, timeout=60)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.slow
def test_prometheus_accepts_all_queries(tmp_path):
    rules = []
    for _, query, _ in panel_queries():
        for variable, value in VARIABLES.items():
            query = query.replace(variable, value)
        rules.append({"record": f"panel:{len(rules)}", "expr": query})
    (tmp_path / "panels.yaml").write_text(yaml.safe_dump({"groups": [{"name": "panels", "rules": rules}]}))
    promtool("check", "rules", ALERTS, tmp_path / "panels.yaml")


@pytest.mark.slow
def test_the_panels_by_namespace_show_what_leaves_its_place_and_what_is_denied(tmp_path):
    def traffic(host, place, direction="sent"):
        labels = f'instance="{host}",pod_namespace="shop",place="{place}",direction="{direction}"'
        return f"weavemesh_traffic_bytes_total{{{labels}}}"

    denied = 'pod_namespace="shop",policy="shop/db",direction="ingress"'
    rising = [traffic("a", "east"), traffic("a", "west"), traffic("a", "west", "received"), traffic("b", "behind NAT")]
    rising += [f'weavemesh_denied_packets_total{{instance="{host}",{denied}}}' for host in "ab"]
    series = dict.fromkeys(rising, "0+60x10")
    for host, place in (("a", "east"), ("b", "behind NAT")):
        series[f'weavemesh_place_info{{instance="{host}",place="{place}"}}'] = "1x10"
    expected = {
        "weavemesh_traffic_bytes_total": {
            f'pod_namespace="shop",place="{place}"': 1 for place in ("west", "behind NAT")
        },
        "weavemesh_denied_packets_total": {denied: 2},
    }
    checks = []
    for metric, rates in expected.items():
        (query,) = (query for _, query, _ in panel_queries() if metric in query)
        for variable, value in VARIABLES.items():
            query = query.replace(variable, value)
        samples = [{"labels": f"{{{labels}}}", "value": rate} for labels, rate in rates.items()]
        checks.append({"expr": query, "eval_time": "10m", "exp_samples": samples})
    inputs = [{"series": name, "values": values} for name, values in series.items()]
    tests = {"interval": "1m", "input_series": inputs, "promql_expr_test": checks}
    (tmp_path / "test.yaml").write_text(yaml.safe_dump({"tests": [tests]}))
    promtool("test", "rules", tmp_path / "test.yaml")


def firing(folder, series, expected):
    """Check which alerts fire, by minute. `series` have a value for each minute, in promtool's notation."""
    tests = {
        "interval": "1m",
        "input_series": [{"series": name, "values": values} for name, values in series.items()],
        "promql_expr_test": [
            {
                "expr": 'count by (alertname) (ALERTS{alertstate="firing"})',
                "eval_time": f"{minute}m",
                "exp_samples": [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in sorted(names)],
            }
            for minute, names in expected.items()
        ],
    }
    path = folder / "test.yaml"
    path.write_text(yaml.safe_dump({"rule_files": [str(ALERTS)], "evaluation_interval": "1m", "tests": [tests]}))
    promtool("test", "rules", path)


def series_of(*, up, problems, live, loss, waiting, used):
    """What Prometheus reads from host1, which has host2 as its peer."""
    host, peer = 'job="weavemesh",instance="host1"', 'job="weavemesh",instance="host1",peer="b"'
    return {
        f"up{{{host}}}": up,
        f"weavemesh_own_problems{{{host}}}": problems,
        f'weavemesh_peer_info{{{peer},nickname="host2"}}': "1x60",
        f"weavemesh_peer_live{{{peer}}}": live,
        f'weavemesh_place_live_tunnels{{{host},own_place="east",place="west"}}': live,
        f'weavemesh_node_condition_unknown{{{host},node="host2"}}': problems,
        f"weavemesh_peer_loss{{{peer}}}": loss,
        f"weave_ipam_pending_allocates{{{host}}}": waiting,
        f"weave_ipam_pending_claims{{{host}}}": "0x60",
        f'weave_ips{{{host},state="local-used"}}': used,
        f"weave_max_ips{{{host}}}": "256x60",
    }


@pytest.mark.slow
def test_restart_of_an_agent_or_a_host_fires_no_alert(tmp_path):
    series = series_of(
        up="1x5 0x5 1x48",
        problems="0x5 _x6 1 0x47",
        live="1x20 0x6 1x32",
        loss="0x20 1x7 0x31",
        waiting="0x12 1x1 0x45",
        used="10x60",
    )
    firing(tmp_path, series, {minute: set() for minute in range(60)})


@pytest.mark.slow
def test_each_lasting_problem_fires_its_alert(tmp_path):
    series = series_of(
        up="1x5 0x54", problems="0 1x59", live="1x60", loss="0 0.5x59", waiting="0 1 0 " * 20, used="250x60"
    )
    down = {"WeavemeshTunnelDown", "WeavemeshPlaceCutOff"}
    others = {name for name, _, _ in alert_queries()} - down
    firing(tmp_path, series, {5: set(), 30: others})
    series |= {name: "0x60" for name in series if "_live" in name}
    firing(tmp_path, series, {30: others - {"WeavemeshPacketLoss"} | down})


@pytest.mark.slow
def test_a_place_is_not_cut_off_while_one_host_reaches_it(tmp_path):
    name = 'weavemesh_place_live_tunnels{{job="weavemesh",instance="{}",own_place="east",place="west"}}'.format
    series = {name("host1"): "0x60", name("host2"): "1x20 0x39"}
    firing(tmp_path, series, {20: set(), 35: {"WeavemeshPlaceCutOff"}})
