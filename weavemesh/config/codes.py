"""Problem codes for the options file and for environment variables."""

from weavemesh.base.problem import Code
from weavemesh.credentials.codes import SECRET_UNUSABLE

OPTIONS_INVALID = Code(
    name="options-invalid",
    severity="fault",
    meaning="The options file has a line that has no effect, or the options would stop the agent's next start. "
    "On Kubernetes, the node's annotation `weavemesh.io/endpoint` has an invalid entry, which all agents ignore.",
    cause="The message names the line, or the option and its source. `weavemesh set` lists all that is wrong.",
    remedy="Correct it before the agent is restarted or the host reboots. For an annotation, run the command in the "
    "message.",
)
OPTIONS_CHANGED = Code(
    name="options-changed",
    severity="fault",
    meaning="The options file has changed since the agent started.",
    cause="`weavemesh status --details` shows the options that are in effect.",
    remedy="Run `weavemesh stop` and `weavemesh up`. UDP tunnels stay up unless the port, interface or data path "
    "changes. Before changing the port, run `weavemesh connect HOST:PORT` with the new one on hosts behind NATs that "
    "reach only this host.",
    # The remedy is a restart, which would do harm while this lasts.
    follows=(SECRET_UNUSABLE,),
)
VARIABLE_UNKNOWN = Code(
    name="variable-unknown",
    severity="fault",
    meaning="The agent has an environment variable that begins with `WEAVEMESH_`, but is unknown to this release.",
    cause="It is misspelt, or belongs to a later release. On Kubernetes, the agents create no mesh while such a "
    "variable resembles an address range or an option for joining.",
    remedy="Rename or remove the variable, and restart the agent. Do not change the range of an existing mesh.",
)
