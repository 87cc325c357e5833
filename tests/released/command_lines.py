"""Command lines in all the forms that releases accept, and what each one does.

`python -m tests.released.command_lines RELEASE SOURCE` records them with the source of a release.
"""

import json
import os
import shlex
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

from tests.unit.weavemesh.local_api import while_serving
from tests.unit.weavemesh.sample import SampleAgent
from weavemesh.api.server import ApiServer

FILE = "command-lines.json"

RUN = (
    *("", "-h", "--help", "--version", "help", "help status", "help cni install", "help problems --json"),
    *("--json help no-tunnel", "help zzz", "status -h", "status peers --help", "policy -h", "policy apply -h"),
    *("expose -h", "expose --help", "--on n2", "--on n2 -h", "--json", "--", "policy", "dns", "nonsense", "stat"),
    *("--vers", "version", "version --json", "version x", "--run-dir . status", "status --run-dir=. peers"),
    *("status", "status --json", "--json status", "--json status peers", "status --json peers", "status --js"),
    *("status peers --json --json", "status --json=yes", "status -- peers", "status peers pods", "status weather"),
    *("status --run-dir none", "status --run-dir none --run-dir .", "status --run-dir", "status --run-dir --json"),
    *("WEAVEMESH_RUN_DIR=none status", "WEAVEMESH_RUN_DIR=none status --run-dir .", "--json dns list"),
    *("dns --json list", "--json manifest", "manifest --json", "--json report", "ps -1", "ps web -1 --json"),
    *("ps -- --all", "ps -x", "ps --all web", "ps web --all", "ps -", "flows --pod=web --to db --dropped"),
    *("flows --drop", "flows --pod", "flows --pod --json", "flows --pod -1", "flows --pod=-x", "flows --pod a --pod b"),
    *("connect", "connect a b:7000 --replace", "connect --replace a", "connect a:x", "forget a b", "hide", "hide x"),
    *("expose", "expose 10.32.1.9/24", "expose a b", "hide --json=no"),
    *("rmpeer n3", "rmpeer", "rmpeer --without-secret", "rmpeer n3 --without-secret", "check", "check n2 n3"),
    *("ipam lookup 10.32.0.2", "ipam allocate -1", "ipam allocate -- -x", "ipam claim c1 10.32.0.9", "ipam claim c1"),
    *("ipam release c1 --json", "ipam yield 10.32.0.0/24 n2", "ipam borrow c1", "ipam", "netcheck", "dns-args"),
    *("dns add printer 192.168.1.9 192.168.1.10/24", "dns add printer", "dns remove printer", "dns remove a 10.0.0.1"),
    *("why n1", "why n1 n2", "why n1 n2 tcp/80", "why n1 n2 tcp/65536", "why n1 n2 tcp/80 x", "why", "mirror"),
    *("mirror web --to n2 --stop", "mirror --stop", "mirror web", "mirror 10.32.0.2 --to=n2 --port udp/53"),
    *("policy apply a", "policy apply -f a -f b", "policy apply a -f b", "policy apply --filename a --filename=b"),
    *("policy apply -Rf inner", "policy apply -f inner -R", "policy apply -f a --json b", "policy apply -f"),
    *("policy apply", "policy apply none", "policy delete a b", "policy delete", "policy list", "secret"),
    *("secret new --json", "secret --write new", "secret --write=new", "secret new --write new --force"),
    *("secret --write a", "secret --forget", "secret fingerprint --write", "secret old", "completion bash"),
    *("completion", "completion csh", "completion bash '--line=weavemesh sta'", "manifest --mtu 1400 --no-relay"),
    *("manifest --nickname x", "manifest --port 0", "kubernetes ready", "kubernetes alive x", "launch host1"),
    *("--on n2 hide", "hide --on n2", "hide --on=n2", "--on n2 hide --on n3", "--on n2 --on n3 hide --json"),
    *("--json --on n2,n3 hide", "--on n2 --json hide", "hide --on ' n2, n3,'", "policy --on n2 list", "--on all hide"),
    *("--on n2 policy apply -f a -f b", "--on n2,n3 rmpeer n1", "hide --on", "hide --on=", "hide --on ,"),
    *("--on -x hide", "--on=-x hide", "--on --json hide", "ps -- --on n2", "--on n2 version --json", "hide -n x"),
    *("ipam allocate '-a h'", "ipam allocate '--a b' --json", "ipam allocate -1x", "ps '- old'", "flows --pod --"),
    *("flows --pod '-a b'", "flows '--pod=a b'", "policy apply -Rf a -- b"),
)
"""They run against a sample agent. Leading words with `=` are environment variables."""

PLUGIN = (
    *("", "-h", "version", "help status", "ps", "ps -nnet", "-nnet ps", "ps -n=net", "-n net ps", "-n a ps -n b"),
    *("--namespace=net ps --json", "policy -n net list", "--context c ps --kubeconfig=/k --as alice --on n1", "ps -n"),
    *("ps -n --json", "ps --name net", "version --on n1", "rotate-key", "policy delete a --on all", "up", "--json ps"),
    *("ipam allocate -1 -nnet --on n1", "ps '-na b'"),
)
"""The same for `kubectl weavemesh`."""

FORWARDED = (
    *("up", "up a b:7000 --nickname web3", "up --nickname=web3 a b", "up --port 1 --port 2", "up --por 7"),
    *("up --advertise a --advertise=b --policy-from c", "up --no-dns --observer --no-resume --foreground"),
    *("up --wait 0", "up --wait=0.5", "up --wait 1e1", "up --wait -1", "up --wait nan", "up --wait 86401"),
    *("up --mtu -1", "up --nickname ''", "up --nickname=-x", "up --nickname --foreground", "up --no-dns=yes"),
    *("up -- -a", "up --state-dir s --run-dir r --json", "--json up a", "secret --write", "secret --write --force"),
    *("secret --write=", "secret --write fingerprint", "secret new --write", "secret --json --write f", "stop"),
    *("secret rotate --forget --secret-file f", "stop now", "down --leave --interface wm1", "reset --force"),
    *("uninstall --state-dir=s", "cni install --bin-dir b --force", "cni uninstall --conf-dir=c", "cni", "cni remove"),
    *("attach c1 --label a=b --label c=d=e --name web --default-route", "attach --address 10.32.1.4/12 c1"),
    *("attach c1 --label a", "attach c1 --name 'a b'", "attach", "detach c1 --ifname eth1", "kubernetes"),
    *("kubernetes uninstall --no-wait --stay", "kubernetes wireguard --interface wm1", "kubernetes agent --bin-dir b"),
    *("capture web tcp port 80", "capture web -- -x", "capture", "manifest --namespace net --mtu=1400"),
)
"""They would change this machine. So they get `--on idle`, a host that only notes the words that it is to run."""

_PODS = {"items": [{"metadata": {"name": "agent-1"}, "spec": {"nodeName": "n1"}}]}
_PROGRAMS = {
    "ssh": """
        while [ "$1" != -- ]; do shift; done
        echo "ssh $2" >>logins
        [ "$2" = idle ] || exec sh -c "$3"
        echo '{"weavemesh": "0.2.0"}'
        head -n 1 >question
        echo '{"exit_status": 0}'
        cat >/dev/null
    """,
    "kubectl": f"""
        case "$*" in *" get pods "*)
            all="$*"; echo "kubectl ${{all%% get *}}" >>logins; exec echo '{json.dumps(_PODS)}'
        esac
        exec weavemesh stdio
    """,
    "sudo": 'shift; exec "$@"',
    "weavemesh": f'exec {shlex.quote(sys.executable)} -m weavemesh "$@"',
}
_PARSE = """
import json, sys
from weavemesh.cli.parser import parser
top = parser()
parsed = [vars(top.parse_args(words)) for words in json.load(sys.stdin)]
is_given = lambda name, value: name not in ("run", "reach") and value not in (None, [])
print(json.dumps([{name: value for name, value in each.items() if is_given(name, value)} for each in parsed]))
"""


def observe(line, folder, run):
    """What a line does in an empty folder. `run` takes the words, and returns the exit status and the output."""
    (folder / "bin").mkdir()
    (folder / "inner/most").mkdir(parents=True)
    for name, script in _PROGRAMS.items():
        (folder / "bin" / name).write_text(f"#!/bin/sh\n{script}\n")
        (folder / "bin" / name).chmod(0o755)
    for name in ("a", "b", "inner/most/c.yaml"):
        (folder / name).write_text(f"policies: {{{Path(name).stem}: {{for: any, in: none}}}}")
    words, requests, answer = shlex.split(line), [], ApiServer._answer
    variables = {"PATH": f"{folder}/bin:{os.environ['PATH']}", "WEAVEMESH_RUN_DIR": str(folder)}
    while words and words[0].startswith("WEAVEMESH_"):
        variables.update([words.pop(0).split("=")])

    def noting(server, request):
        if request.method == "POST":
            requests.append(f"{request.path} {request.body.decode()}")
        return answer(server, request)

    with patch.dict(os.environ, variables), patch.object(ApiServer, "_answer", noting):
        status, output = while_serving(folder, SampleAgent(), lambda: run(words))
    logins, question = (path.read_text() if (path := folder / name).exists() else "" for name in ("logins", "question"))
    seen = {
        "status": status,
        "output": _kind(output),
        "requests": sorted(requests),
        "logins": sorted(login.strip() for login in logins.splitlines()),
        "has written": (folder / "new").exists(),
        "forwarded": json.loads(question)["command"] if question else None,
    }
    return {name: value for name, value in seen.items() if value or name == "status"}


def _kind(output):
    if output.lower().startswith("usage: "):
        return "help"
    if output.startswith('{"host":'):
        return "JSON of hosts"
    return "JSON" if output.startswith(("{", "[")) else "text" if output else ""


def parsed_by(source, commands):
    """What the parser of 0.2.0 makes of the words of each command."""
    return json.loads(
        subprocess.check_output([sys.executable, "-c", _PARSE], input=json.dumps(commands).encode(), cwd=source)
    )


def record(release, source):
    def observed(line, module="main"):
        program = f"import sys; from weavemesh.cli.{module} import main; sys.exit(main())"

        def run(words):
            environment = {**os.environ, "PYTHONPATH": source}
            command = [sys.executable, "-c", program, *words]
            done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)
            return done.returncode, done.stdout

        with TemporaryDirectory() as folder:
            return observe(line, Path(folder), run)

    forwarded = {line: observed(f"--on idle {line}") for line in FORWARDED}
    accepted = [seen for seen in forwarded.values() if "forwarded" in seen]
    for seen, parsed in zip(accepted, parsed_by(source, [seen["forwarded"] for seen in accepted]), strict=True):
        seen["forwarded"] = parsed
    tables = {
        "weavemesh": {line: observed(line) for line in RUN},
        "kubectl weavemesh": {line: observed(line, "kubectl") for line in PLUGIN},
        "forwarded": forwarded,
    }
    (Path(__file__).parent / release / FILE).write_text(json.dumps(tables, indent=1) + "\n")


if __name__ == "__main__":
    record(*sys.argv[1:])
