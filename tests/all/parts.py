"""The parts of `make test-all`. A part that comes near the time limit needs more shards."""

PART_MINUTES_MAX = 30


def _shards(name, count, *variables):
    command = " ".join((f"make test-{name}", *variables))
    return {f"{name}-{number}": f"{command} SHARD={number}/{count}" for number in range(1, count + 1)}


PARTS = {
    "quick": "make demo test",
    **_shards("system", 4),
    **_shards("long", 9),
    "fleet": "make test-fleet",
    "docker": "make test-docker",
    "hosts-1": "make test-hosts HOSTS='founds or joins'",
    "hosts-2": "make test-hosts HOSTS='not founds and not joins'",
    "boot-1": "make test-boot CASES='reboot or power_cut or firewall'",
    "boot-2": "make test-boot CASES='not reboot and not power_cut and not firewall'",
    "nat": "make test-nat",
    "wireguard-go-old": "make test-wireguard-go WIREGUARD_GO=old",
    "wireguard-go-current": "make test-wireguard-go WIREGUARD_GO=current",
    "wireguard-go-image": "make test-wireguard-go WIREGUARD_GO=image",
    "histories": "make test-histories",
    "fuzz": "make fuzz",
    "image": "make test-image",
    **_shards("platforms", 6, "WITHOUT=installing"),
    "platforms-debian12": "make test-platforms PLATFORMS='test_installing.py and debian12 and not python'",
    "platforms-debian13": "make test-platforms PLATFORMS='test_installing.py and not debian12 and not python'",
    "platforms-pythons": "make test-platforms PLATFORMS='test_installing.py and python'",
    "kernel-guests": "make test-guests test-kernel-smoke",
    **_shards("kernel", 8),
    "kernel-histories": "make test-histories KERNEL=1",
    "kubernetes-helm": "make test-helm",
    "kubernetes-build": "make setup-kubernetes-suite",
    **_shards("kubernetes-clusters", 4),
    "kubernetes-recipe": "make test-kubernetes-recipe",
    "kubernetes-upgrade": "make test-kubernetes-upgrade",
    "kubernetes-suite": "make test-kubernetes-suite",
    "kubernetes-emulated": "make test-kubernetes-emulated",
    "vagrant": "make test-vagrant",
}
