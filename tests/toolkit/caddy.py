"""Makes an image of the real Caddy, with the command and the directories of the official one."""

from pathlib import Path

from tests.toolkit.conda import conda_program
from tests.toolkit.containerimage import BUSYBOX, build_layer

IMPORT_OPTIONS = (
    *("-c", "ENV PATH=/bin", "-c", "ENV XDG_DATA_HOME=/data", "-c", "ENV XDG_CONFIG_HOME=/config"),
    *("-c", 'CMD ["caddy", "run", "--config", "/etc/caddy/Caddyfile", "--adapter", "caddyfile"]'),
)


def caddy_root():
    """Return the files of the image, for the `import` of Docker or Podman."""
    # The program needs no library, but it names the dynamic loader.
    loader = "lib64/ld-linux-x86-64.so.2"
    caddy = conda_program("caddy", version="2", is_static=True)
    programs = {"bin/caddy": caddy, "bin/busybox": BUSYBOX, loader: Path("/", loader)}
    files = {name: path.read_bytes() for name, path in programs.items()}
    return build_layer(files, links={"bin/cat": "busybox"}, folders=("bin", "config", "data", "etc", "lib64"))
