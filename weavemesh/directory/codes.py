"""The kinds of problems with the names and labels that hosts publish."""

from weavemesh.base.problem import Code

TOO_MANY_NAMES = Code(
    name="too-many-names",
    meaning="The names and labels of this host do not fit into the document that it publishes. Other hosts do not "
    "find some of its containers, and network policies there may deny their connections.",
    cause="`weavemesh ps --all` on another host shows which names have arrived.",
    remedy="Run fewer containers on this host, or give them fewer labels.",
)
