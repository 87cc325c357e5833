"""The container image: what `make image` builds is small, has no shell, and runs what Kubernetes starts in it."""

import json
import os
import subprocess
import tarfile
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from weavemesh import __version__

PROJECT = Path(__file__).resolve().parents[2]
UNPACKED_BYTES_MAX = 100 * 1000 * 1000

pytestmark = [
    pytest.mark.root,
    pytest.mark.timeout(1800),
    pytest.mark.skipif(os.geteuid() != 0, reason="needs root: the image is built in a chroot"),
]

IMPORT_ALL = """
import importlib, pkgutil
import gossip, ipam_crdt, weavemesh
for package in (gossip, ipam_crdt, weavemesh):
    for module in pkgutil.walk_packages(package.__path__, package.__name__ + "."):
        if not module.name.endswith("__main__"):
            importlib.import_module(module.name)
import prometheus_client
"""

ASK_API_SERVER = """
import http.server, threading
from kubernetes.client import ApiClient, Configuration
from weavemesh.kube.cluster_api import Cluster, Missing

class ApiServer(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        body = b'{"metadata": {"resourceVersion": "7"}, "items": []}'
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_PATCH(self):
        self.send_error(404)

server = http.server.HTTPServer(("127.0.0.1", 0), ApiServer)
threading.Thread(target=server.serve_forever, daemon=True).start()
cluster = Cluster(ApiClient(Configuration(host=f"http://127.0.0.1:{server.server_port}")))
print(cluster.nodes())
try:
    cluster.publish("gone", {"key": "value"})
except Missing:
    print("missing")
"""


@pytest.fixture(scope="module")
def root():
    """The files of a fresh image."""
    built = subprocess.run([PROJECT / "deploy/image/build.sh"], capture_output=True, text=True)
    assert built.returncode == 0, built.stdout[-3000:] + built.stderr[-3000:]
    archive = PROJECT / built.stdout.splitlines()[-1].split(":")[0]
    with TemporaryDirectory(prefix="wm-image-") as folder, tarfile.open(archive) as image:
        image.extractall(folder, filter="data")
        (manifest,) = json.loads(Path(folder, "manifest.json").read_text())
        root = Path(folder, "root")
        for layer in manifest["Layers"]:
            with tarfile.open(Path(folder, layer)) as files:
                files.extractall(root, filter="fully_trusted")
        yield root


def run(root, *command):
    """What a program of the image prints, in a network namespace of its own."""
    words = ["unshare", "--net", "sh", "-c", 'ip link set lo up && exec chroot "$@"', "sh", str(root), *command]
    environment = {"PATH": "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "CNI_COMMAND": "VERSION"}
    done = subprocess.run(words, capture_output=True, text=True, env=environment)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_programs_run(root):
    assert run(root, "weavemesh", "--version") == f"weavemesh {__version__}\n"
    assert run(root, "wireguard-go", "--version").startswith("wireguard-go v")
    for variant in ("legacy", "nft"):
        assert "comment match options" in run(root, f"iptables-{variant}", "-m", "comment", "--help")
    assert "lo" in run(root, "tcpdump", "--list-interfaces")
    for name in ("weavemesh", "weavemesh-ipam"):
        executable = root / "usr/local/lib/python3.11/dist-packages/weavemesh/share/cni" / name
        assert '"cniVersion"' in run(root, "/" + str(executable.relative_to(root)))


def test_every_module_can_be_imported(root):
    run(root, "python3", "-c", IMPORT_ALL)


def test_the_live_map_is_complete(root):
    page = root / "usr/local/lib/python3.11/dist-packages/weavemesh/ui/page"
    assert {path.name for path in page.iterdir()} == {path.name for path in (PROJECT / "weavemesh/ui/page").iterdir()}


def test_kubernetes_client_is_complete(root):
    assert run(root, "python3", "-c", ASK_API_SERVER).splitlines()[-1] == "missing"


def test_image_is_small_and_has_no_shell(root):
    files = [path for path in root.rglob("*") if path.is_file() and not path.is_symlink()]
    assert sum(path.stat().st_size for path in files) <= UNPACKED_BYTES_MAX
    assert not {path.name for path in files} & {"sh", "bash", "dash", "busybox", "perl", "apt", "dpkg", "pip", "gcc"}
