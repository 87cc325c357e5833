"""Problem codes for the options file and for environment variables."""

from weavemesh.base.problem import Code

OPTIONS_INVALID = Code(
    name="options-invalid",
    meaning="The options file has an error, or a line that has no effect.",
    cause="The message names the file, and the line or variable.",
    remedy="Correct it, and run `weavemesh stop` and `weavemesh up`.",
)
OPTIONS_CHANGED = Code(
    name="options-changed",
    meaning="The options file has changed since the agent started.",
    cause="`weavemesh status --details` shows the options that are in effect.",
    remedy="Run `weavemesh stop` and `weavemesh up`. UDP tunnels stay up unless the port, interface or data path "
    "changes. Before changing the port, run `weavemesh connect HOST:PORT` with the new one on hosts behind NATs that "
    "reach only this host.",
)
VARIABLE_UNKNOWN = Code(
    name="variable-unknown",
    meaning="The agent has an environment variable that begins with `WEAVEMESH_`, but is unknown to this release.",
    cause="It is misspelt, or belongs to a later release. On Kubernetes, the agents create no mesh while such a "
    "variable resembles an address range or an option for joining.",
    remedy="Rename or remove the variable, and restart the agent. Do not change the range of an existing mesh.",
)
