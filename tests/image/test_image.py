"""The container image: what `make image` builds is small, has no shell, and runs what Kubernetes starts in it."""

import os
import re
import shutil
import subprocess
from email.parser import HeaderParser
from importlib.metadata import distributions

import pytest

from tests.toolkit.lab import PROJECT

UNPACKED_BYTES_MAX = 110 * 1000 * 1000
PACKAGES = "usr/local/lib/python3.13/dist-packages"
ELF_MACHINES = {"amd64": 62, "arm64": 183}

pytestmark = [pytest.mark.root, pytest.mark.timeout(1800)]

IMPORT_ALL = """
import importlib, pkgutil
import gossip, ipam_crdt, weavemesh
for package in (gossip, ipam_crdt, weavemesh):
    for module in pkgutil.walk_packages(package.__path__, package.__name__ + "."):
        if not module.name.endswith("__main__"):
            importlib.import_module(module.name)
import prometheus_client, uuid, yaml._yaml
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
Ed25519PrivateKey.generate().sign(uuid.uuid4().bytes)
"""

ASK_API_SERVER = """
import http.server, threading
from kubernetes.client import ApiClient, Configuration
from weavemesh.kube.cluster_api import Missing
from weavemesh.kube.cluster_client import ClusterClient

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
cluster = ClusterClient(ApiClient(Configuration(host=f"http://127.0.0.1:{server.server_port}")))
print(cluster.nodes())
try:
    cluster.publish("gone", {"key": "value"})
except Missing:
    print("missing")
"""


@pytest.fixture(scope="module")
def run(image, tmp_path_factory):
    """Gives what a program of the image prints, in a network namespace of its own."""
    root, emulator = image.root, []
    if image.emulator:
        # The emulator and its libraries join a copy of the image, so that it finds no other file of this machine.
        root, emulator = tmp_path_factory.mktemp("wm-root"), [image.emulator]
        subprocess.run(["cp", "-a", f"{image.root}/.", root], check=True)
        for file in (image.emulator, *re.findall(r"/\S+", subprocess.check_output(["ldd", image.emulator], text=True))):
            copy = root / file.lstrip("/")
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(file, copy)

    def run(*command):
        words = ["unshare", "--net", "sh", "-c", 'ip link set lo up && exec chroot "$@"', "sh", root, *emulator]
        environment = {"PATH": "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "CNI_COMMAND": "VERSION"}
        done = subprocess.run([*words, *command], capture_output=True, text=True, env=environment)
        assert done.returncode == 0, done.stderr
        return done.stdout

    yield run
    if image.emulator:
        shutil.rmtree(root)


def files_of(image):
    return [path for path in image.root.rglob("*") if path.is_file() and not path.is_symlink()]


def test_programs_run(image, run):
    # The emulator starts no scripts.
    script = [*(["/usr/bin/python3"] if image.emulator else []), "/usr/local/bin/weavemesh"]
    assert run(*script, "version") == f"weavemesh {image.version}\n"
    assert run("/usr/bin/wireguard-go", "--version").startswith("wireguard-go v")
    # Nor does it have the netlink sockets that iptables-nft opens at its start.
    for variant in ("legacy",) if image.emulator else ("legacy", "nft"):
        assert "comment match options" in run(f"/usr/sbin/iptables-{variant}", "-m", "comment", "--help")
    assert "lo" in run("/usr/bin/tcpdump", "--list-interfaces")
    assert '"cniVersion"' in run(f"/{PACKAGES}/weavemesh/share/cni/weavemesh")
    # Without the record of a boot, this verb does nothing.
    run("/usr/local/bin/weavemesh-guard", "hold")


def test_all_machine_code_is_for_its_processor_and_has_its_libraries(image):
    heads = {path: path.read_bytes()[:20] for path in files_of(image)}
    code = {path: int.from_bytes(head[18:], "little") for path, head in heads.items() if head.startswith(b"\x7fELF")}
    assert set(code.values()) == {ELF_MACHINES[image.architecture]}
    needed = set(re.findall(r"NEEDED.*\[(.+)\]", subprocess.check_output(["readelf", "--dynamic", *code], text=True)))
    assert "libc.so.6" in needed
    assert needed <= {path.name for path in image.root.glob("**/lib/*-linux-gnu/*")}


def test_every_module_can_be_imported(run):
    run("/usr/bin/python3", "-c", IMPORT_ALL)


def test_the_live_map_is_complete(image):
    page = image.root / PACKAGES / "weavemesh/operations/ui/page"
    assert {path.name for path in page.iterdir()} == {
        path.name for path in (PROJECT / "weavemesh/operations/ui/page").iterdir()
    }


def test_kubernetes_client_is_complete(run):
    assert run("/usr/bin/python3", "-c", ASK_API_SERVER).splitlines()[-1] == "missing"


def test_image_is_small_and_has_no_shell(image):
    files = files_of(image)
    assert sum(path.stat().st_size for path in files) <= UNPACKED_BYTES_MAX
    assert not {path.name for path in files} & {"sh", "bash", "dash", "busybox", "perl", "apt", "dpkg", "pip", "gcc"}


def test_scanners_find_the_version_and_the_packages(image):
    assert "ID=debian" in (image.root / "etc/os-release").read_text()
    debian = [HeaderParser().parsestr(path.read_text()) for path in (image.root / "var/lib/dpkg/status.d").iterdir()]
    assert {package["Package"] for package in debian} >= {"libc6", "libssl3t64", "python3.13-minimal", "wireguard-go"}
    assert {package["Architecture"] for package in debian} == {image.architecture}
    python = {package.name: package.version for package in distributions(path=[str(image.root / PACKAGES)])}
    assert python["weavemesh"] == image.version
    assert "cryptography" in python
    assert "aiohttp" not in python


def test_nothing_names_the_machine_that_built_it(image):
    traces = [".weavemesh-image", "file:///source", "file:///wheels", str(image.archive.parent), f"{PROJECT}/deploy"]
    traces += [os.environ[name] for name in ("PIP_INDEX_URL", "http_proxy", "https_proxy") if os.environ.get(name)]
    contents = {"config": str(image.config).encode()} | {path: path.read_bytes() for path in files_of(image)}
    assert [(path, trace) for path, content in contents.items() for trace in traces if trace.encode() in content] == []
