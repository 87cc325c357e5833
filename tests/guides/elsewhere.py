"""The blocks of the README, of getting started and of the guides that no test in this folder runs."""

from collections.abc import Mapping
from typing import Final

from tests.toolkit.pages import Block

NOT_TRIED: Final = "not tried"

ELSEWHERE: Final[Mapping[str, Mapping[str, Mapping[str, tuple[int, ...]]]]] = {
    # make test-platforms
    "tests/platforms/test_installing.py": {
        "docs/guides/install.md": {
            "From a clone": (1,),
            "Debian package": (1, 2),
            "With pip": (1,),
            "Copy of the repository": (1,),
            "Wheel": (1,),
            "sdist": (1,),
            "git": (1,),
            "Another Python": (1,),
            "Start the mesh": (1,),
            "Start at boot": (1,),
            "Uninstall": (1, 2),
        },
    },
    "tests/kubernetes/test_places.py": {"docs/guides/monitoring.md": {"Compare clouds and sites": (1,)}},
    "tests/platforms/test_reboots.py": {
        "docs/guides/container-runtimes.md": {"Podman": (1,), "Quadlets": (1, 2, 3, 4)},
    },
    "tests/platforms/test_first_five_minutes.py": {
        "README.md": {"Hosts with Docker": (1,)},
        "docs/start/hosts.md": {"Install": (1,), "Create the mesh": (1,)},
    },
    "tests/platforms/test_container_hosts.py": {
        "docs/guides/container-hosts.md": {
            "Load the image": (1,),
            "Install the command": (1,),
            "The secret and the options": (1, 2),
            "systemd unit": (1,),
            "Quadlet": (1,),
            "docker run": (1,),
            "Compose": (1,),
            "Connect containers": (1,),
            "Upgrade the image": (1, 2),
            "Uninstall the container": (1,),
        },
    },
    "tests/platforms/test_install_script.py": {
        "docs/guides/install.md": {
            "From a release": (1,),
            "Install and join in one line": (1,),
            "Upgrade with apt": (1,),
        },
    },
    "tests/platforms/test_examples.py": {
        "docs/guides/automation.md": {"cloud-init": (1,), "Autoscaling": (1,), "Ansible": (1, 2)}
    },
    "tests/platforms/test_release.py": {
        "docs/guides/own-release.md": {
            "Build a release": (1,),
            "Verify a release": (1,),
            "Use a release with pip or Helm": (1,),
        },
    },
    # It compares them with blocks of the guides, which other tests run.
    "tests/guides/test_coverage.py": {
        "README.md": {"Compose across hosts": (1,), "Kubernetes across two clouds": (1,)}
    },
    # It runs `make test`, and a test in this folder `make demo`.
    ".ci/run": {"README.md": {"weavemesh": (1,)}},
    # make test-system
    "tests/guides/test_home_and_office.py": {
        "docs/guides/dns.md": {"Names for a home or an office": (1, 2)},
        "docs/guides/devices.md": {"The internet through your host": (1,)},
    },
    "tests/guides/test_containers.py": {"docs/guides/self-hosting.md": {"nginx in a Compose project": (1,)}},
    "tests/e2e/test_firewalld_zones.py": {
        "docs/guides/nat-and-firewalls.md": {"A firewalld zone for the mesh": (1,)},
        "docs/guides/routes.md": {"A gateway with firewalld": (1,)},
    },
    "tests/e2e/test_pods_and_containers.py": {"docs/guides/network-policy.md": {"Between pods and containers": (1, 2)}},
    "tests/e2e/test_policy_hosts.py": {"docs/guides/network-policy.md": {"Admit a host": (1,)}},
    "tests/e2e/test_policy_recipes.py": {
        "docs/guides/network-policy.md": {
            "Default deny": (1, 2),
            "One namespace": (1, 2),
            "A database": (1, 2),
            "Only DNS and the same namespace": (1, 2),
            "Only the internet": (1,),
            "Two domains": (1, 2),
            "A baseline for a cluster": (1,),
        },
    },
    # make test-long
    "tests/containers/test_recipes.py": {
        "docs/guides/docker.md": {
            "Programs that announce their address": (1,),
            "Clusters that store addresses": (1, 2),
            "A network with only IPv4": (1,),
        },
    },
    # make test-helm. Of the objects for Flux and Argo CD, it tries only the values.
    "tests/helm/test_chart.py": {
        "docs/guides/kubernetes.md": {"Set options": (1,), "Flux and Argo CD": (2, 3)},
        "docs/guides/routes.md": {"Kubernetes": (1,)},
    },
    # make test-kubernetes
    "tests/kubernetes/test_load_balancers.py": {
        "docs/guides/kubernetes-distributions.md": {"Load balancers and kube-proxy": (1,)}
    },
    "tests/kubernetes/test_guides.py": {
        "docs/guides/secrets.md": {"Hosts outside the cluster": (1,), "Exclude a compromised node": (2,)},
        "docs/guides/kubernetes.md": {
            "Install": (1, 2, 3, 4),
            "Nodes in several clouds": (1,),
            "Upgrade": (1,),
            "Uninstall": (1, 2, 3, 4),
        },
        "docs/guides/kubernetes-distributions.md": {"Webhooks and metrics-server": (1,)},
        "docs/guides/clusters.md": {"Add a host outside the cluster": (1,)},
        "docs/guides/monitoring.md": {
            "Open the map from another machine": (2, 3),
            "Capture packets": (2,),
            "Dashboard": (1,),
        },
    },
    "tests/kubernetes/test_clusters.py": {
        "docs/guides/clusters.md": {
            "Join": (1, 2),
            "Export a Service": (1,),
            "A database across clusters": (1, 2, 3),
            "Allow another cluster's pods": (1,),
            "Rotate the secret": (1,),
            "Leave": (1,),
        },
        "docs/guides/dns.md": {"Kubernetes": (1,), "Reverse names in Kubernetes": (1,)},
    },
    "tests/kubernetes/test_helm.py": {"docs/guides/kubernetes.md": {"Flux and Argo CD": (1,)}},
    "tests/kubernetes/test_mesh_file.py": {"docs/guides/mesh-file.md": {"Kubernetes": (1, 2)}},
    "tests/kubernetes/test_plugin.py": {
        "docs/guides/other-hosts.md": {"Use the kubectl plugin": (1,), "Grant access to the plugin": (1,)},
    },
    "tests/kubernetes/test_policy.py": {"docs/guides/network-policy.md": {"Nodes": (1,)}},
    "tests/kubernetes/test_etcd_lockout.py": {
        "docs/guides/nodes.md": {"Recover a control plane that waits for the mesh": (1, 2, 3)}
    },
    "tests/kubernetes/test_rollout_gate.py": {"docs/guides/kubernetes.md": {"If a rollout stops": (1,)}},
    "tests/kubernetes/test_reset.py": {"docs/guides/nodes.md": {"Reset a node": (1,)}},
    "tests/kubernetes/test_smoke.py": {"docs/guides/kubernetes-distributions.md": {"k3s": (1,)}},
    "tests/kubernetes/test_cloud_recipe.py": {
        "docs/guides/kubernetes.md": {"Cloud machines": (1, 2, 3), "Keep traffic in its cloud": (1, 2)}
    },
    "tests/kubernetes/test_cloud_same_range.py": {
        "docs/guides/kubernetes.md": {"Two clouds with the same private range": (1, 2)}
    },
    "tests/kubernetes/test_start_page.py": {
        "docs/start/kubernetes.md": {
            "Create the cluster": (1,),
            "Install weavemesh": (1, 2),
            "Check the mesh": (1,),
            "Connect two pods": (1,),
        },
    },
    "tests/kubernetes/test_kubeadm.py": {"docs/guides/kubernetes-distributions.md": {"kubeadm": (1,)}},
    "tests/kubernetes/test_installers.py": {
        "docs/guides/kubernetes.md": {"Uninstall with Helm": (1,)},
        "docs/guides/kubernetes-distributions.md": {"kind": (1,), "RKE2": (1,), "k0s": (1,)},
    },
    "tests/kubernetes/test_k3s.py": {
        "docs/guides/kubernetes-distributions.md": {"One file with k3s or RKE2": (1, 2), "Remove k3s": (1,)},
    },
    "tests/kubernetes/test_talos.py": {
        "docs/guides/kubernetes-distributions.md": {"Talos Linux": (2,), "One file with Talos": (1, 2)},
    },
    "tests/kubernetes/test_secret.py": {
        "docs/guides/secrets.md": {"Rotate the secret on Kubernetes": (1, 2, 3), "Exclude a compromised node": (1,)},
    },
    # Against a simulation of Weave Net, which has no package.
    "tests/kubernetes/test_migrating.py": {
        "docs/guides/migrating-from-weave-net.md": {
            "Migrate node by node": (1, 2, 3, 4, 5, 6, 7),
            "Migrate all at once": (1,),
            "Go back": (1,),
        },
    },
    NOT_TRIED: {
        # The clusters of the tests are neither made by Talos, nor installed from a web server.
        "docs/guides/kubernetes.md": {"From a release": (1,)},
        "docs/guides/kubernetes-distributions.md": {"Talos Linux": (1,)},
        # Nor do they have the Prometheus Operator, and Debian's Prometheus cannot discover pods.
        "docs/guides/monitoring.md": {"Prometheus on Kubernetes": (1, 2, 3)},
        # Debian has no Hazelcast.
        "docs/guides/multicast.md": {"Hazelcast": (1,)},
    },
}
"""Where they are tried, their page, the heading above them, and their numbers under this heading."""


def listed() -> list[tuple[str, str, int]]:
    """Page, heading and number of each block in the list."""
    return [
        (page, heading, number)
        for pages in ELSEWHERE.values()
        for page, headings in pages.items()
        for heading, numbers in headings.items()
        for number in numbers
    ]


def is_listed(block: Block) -> bool:
    return (block.page, block.heading, block.number) in listed()
