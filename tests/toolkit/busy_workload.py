"""The pods and policies of a large cluster. Each pod belongs to one of 600 applications, at random."""

import random
from string import ascii_lowercase, digits

from weavemesh.mesh.directory.model import Entry, NamedPort

APPLICATIONS, NAMESPACES, COMPONENTS = 600, 40, 5
CLIENTS_PER_POLICY = 3
LOCAL_APPLICATIONS = 30
"""The measured host has one container of each of the first applications."""
WIDE_POLICIES = 3
"""The first policies also admit one of the components, which is a fifth of all pods."""

NAME, COMPONENT = "app.kubernetes.io/name", "app.kubernetes.io/component"
PORTS = (NamedPort("http", "TCP", 8080), NamedPort("metrics", "TCP", 9090))


def labels_of(application):
    """Return the seven labels that Helm and a Deployment give to a pod."""
    name, version = _name_of(application), f"1.{application % 23}.{application % 7}"
    return {
        NAME: name,
        COMPONENT: _component_of(application),
        "app.kubernetes.io/instance": f"{name}-production",
        "app.kubernetes.io/managed-by": "Helm",
        "app.kubernetes.io/version": version,
        "helm.sh/chart": f"{name}-{version}",
        "pod-template-hash": random.Random(application).randbytes(5).hex(),
    }


def policies(count=APPLICATIONS):
    """Return one policy for each of the first applications, in the short form."""
    by_name = {}
    for application in range(count):
        clients = [
            {"namespace": _namespace_of(client), "labels": f"{NAME}={_name_of(client)}"}
            for client in _clients_of(application)
        ]
        if application < WIDE_POLICIES:
            everywhere = [_namespace_of(number) for number in range(NAMESPACES)]
            clients.append({"namespace": everywhere, "labels": f"{COMPONENT}={_component_of(0)}"})
        name = _name_of(application)
        by_name[name] = {"for": f"{NAME}={name}", "in": [{"from": clients, "ports": "tcp/8080"}]}
    return {"policies": by_name}


class Pods:
    """Makes pods of random applications."""

    def __init__(self, rng):
        self._rng = rng
        self._labels = [labels_of(application) for application in range(APPLICATIONS)]
        self._clients = {_name_of(client) for local in range(LOCAL_APPLICATIONS) for client in _clients_of(local)}

    def new(self, address):
        application = self._rng.randrange(APPLICATIONS)
        labels = self._labels[application]
        suffix = "".join(self._rng.choices(ascii_lowercase + digits, k=5))
        name = f"{labels[NAME]}-{labels['pod-template-hash']}-{suffix}"
        return Entry(address, name, "pod", _namespace_of(application), labels, PORTS)

    def is_admitted(self, pod):
        """Return whether a container of the measured host admits the pod."""
        return pod.labels[NAME] in self._clients or pod.labels[COMPONENT] == _component_of(0)


def _name_of(application):
    return f"service-{application}"


def _namespace_of(application):
    return f"team-{application % NAMESPACES}"


def _component_of(application):
    return f"component-{application % COMPONENTS}"


def _clients_of(application):
    first = LOCAL_APPLICATIONS + CLIENTS_PER_POLICY * application
    return [client % APPLICATIONS for client in range(first, first + CLIENTS_PER_POLICY)]
