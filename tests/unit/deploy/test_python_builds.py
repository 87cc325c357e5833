"""The source avoids the names that conda-forge's Python lacks, because it is built against old system headers."""

import ast
import re
from pathlib import Path

import weavemesh

LACKING = re.compile(
    r"fcntl\.F_\w*SEAL|select\.EPOLLEXCLUSIVE|signal\.pidfd_"
    r"|os\.(MFD_|RWF_|P_PIDFD|copy_file_range|memfd_create|pidfd_open)"
    r"|socket\.(IPPROTO_MPTCP|IPV6_DONTFRAG|IPV6_\w*PATHMTU|SO_INCOMING_CPU|TCP_NOTSENT_LOWAT)"
)


def test_no_name_is_used_that_conda_forge_lacks():
    sources = (path.read_text() for path in Path(weavemesh.__file__).parent.rglob("*.py"))
    nodes = (node for source in sources if LACKING.search(source) for node in ast.walk(ast.parse(source)))
    names = (ast.unparse(node) for node in nodes if isinstance(node, ast.Attribute))
    assert not list(filter(LACKING.match, names))
