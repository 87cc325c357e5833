"""Builds the nftables table that forwards kubelet connections through the mesh. This module does no I/O.

- The `from_host` and `from_pods` chains translate a node's address to its mesh address. `containers.pods.service_nat`
  then gives connections from the host itself a source address in the mesh.
- The `from_mesh` chain reverses the translation on the target node, whose kubelet may listen only on the node address.
  A node with `--node-network` needs it too, for the nodes that lack the option.

The chains follow those of kube-proxy, so that a Service with the port number of kubelets keeps working.
No routes are changed, so tunnels and control links to the same addresses are unaffected.
"""

from collections.abc import Collection, Mapping
from ipaddress import ip_address, ip_network
from typing import Final

from weavemesh.access.kubelets.requests import ForwardedKubelet
from weavemesh.base.types import IPAddress
from weavemesh.linux import claims
from weavemesh.linux.interface_names import HOST_PREFIX
from weavemesh.linux.nftables import rules as nft
from weavemesh.linux.nftables.rules import Map, Table, Value

PORT: Final = 10250
"""The port on which kubelets listen. It is fixed rather than read from Node objects, because a malicious node could
otherwise name any port and have connections to that port redirected to itself.
"""


def table(forwarded: Collection[ForwardedKubelet], *, own: Mapping[IPAddress, IPAddress], tunnel: str) -> Table:
    """Build the nftables table that redirects kubelet connections through the mesh.

    `own` maps each mesh address of this node to the address of its kubelet.
    """
    pairs = [(ip_address(kubelet.address), ip_address(kubelet.mesh_address)) for kubelet in forwarded]
    to_kubelet = nft.match("tcp dport", PORT)
    maps, outwards = [], []
    for version in sorted({address.version for address, _ in pairs}):
        elements: dict[tuple[Value, ...], Value] = {
            (address,): target for address, target in pairs if address.version == version
        }
        kind = nft.ADDRESS_TYPES[version]
        maps.append(Map(f"nodes{version}", (kind,), kind, elements))
        outwards.append((to_kubelet, nft.dnat_by_daddr(version, maps[-1].name)))
    from_pods = tuple((nft.iifname(f"{HOST_PREFIX}*"), *rule) for rule in outwards)
    from_mesh = tuple(
        (nft.iifname(tunnel), nft.daddr(ip_network(mesh_address)), to_kubelet, nft.dnat(address))
        for mesh_address, address in own.items()
    )
    chains = (
        nft.base_chain(claims.KUBELET_FROM_HOST, outwards),
        nft.base_chain(claims.KUBELET_FROM_PODS, from_pods),
        nft.base_chain(claims.KUBELET_FROM_MESH, from_mesh),
    )
    return Table(claims.KUBELETS.name, chains, tuple(maps))
