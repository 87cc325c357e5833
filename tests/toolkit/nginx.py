"""Runs the real nginx: in the network namespace of a container, or as a Docker image."""

import re
import subprocess
from pathlib import Path

from tests.toolkit.agent import file_of
from tests.toolkit.conda import conda_program
from tests.toolkit.containerimage import build_layer
from tests.toolkit.lab import Pod, running

IMPORT_OPTIONS = "-c", "ENV LD_LIBRARY_PATH=/lib64", "-c", 'CMD ["/bin/nginx", "-e", "stderr", "-c", "/nginx.conf"]'
_FOLDER = "/run/wm-nginx"


def _configuration(http):
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    temporary = " ".join(f"{kind}_temp_path {_FOLDER};" for kind in kinds)
    head = f"daemon off; master_process off; user root; pid {_FOLDER}/pid; error_log stderr; events {{}}"
    return f"{head} http {{ access_log off; {temporary}\n{http}\n}}"


def nginx(place, server):
    """Return a context manager that runs nginx in a container or on a machine, with this text in its `server` block."""
    machine = place.machine if isinstance(place, Pod) else place
    machine.write_file(f"{_FOLDER}/nginx.conf", _configuration(f"server {{\n{server}\n}}"))
    return running(place.start(str(conda_program("nginx")), "-e", "stderr", "-c", f"{_FOLDER}/nginx.conf"))


def nginx_root():
    """Return the files of an image that, like the official one, reads /etc/nginx/conf.d."""
    program = conda_program("nginx").resolve()
    libraries = re.findall(
        r"(/\S+) \(0x", subprocess.run(["ldd", program], capture_output=True, text=True, check=True).stdout
    )
    files = {
        "bin/nginx": program.read_bytes(),
        "nginx.conf": _configuration("include /etc/nginx/conf.d/*.conf;").encode(),
    }
    files |= {f"lib64/{Path(path).name}": Path(path).read_bytes() for path in libraries}
    files |= {"etc/passwd": b"root:x:0:0::/:/bin/sh\n", "etc/group": b"root:x:0:\n"}
    return build_layer(files, links={}, folders=("bin", "etc", "lib64", "run", _FOLDER[1:]))


def import_nginx(docker):
    """Replace the image nginx with the real program."""
    file_of(docker.machine, "/run/nginx.tar").write_bytes(nginx_root())
    docker("import", *IMPORT_OPTIONS, "/run/nginx.tar", "nginx")
