"""A real API server and etcd without the rest of a cluster, a client for it, and a record of the agent's requests."""

import json
import ssl
import time
from collections import Counter
from http.client import HTTPSConnection

from tests.kubernetes.installer import INSTALLERS
from tests.kubernetes.plain import PlainControlPlane
from tests.toolkit.lab import LabError

PORT = 6443
IDLE_S_MAX = 30
"""The API server closes a connection that has been idle for 90 s."""
INSTALLER = INSTALLERS["plain"]
_AUDIT_POLICY = {
    "apiVersion": "audit.k8s.io/v1",
    "kind": "Policy",
    "omitStages": ["ResponseStarted", "ResponseComplete"],
    "rules": [{"level": "Metadata", "users": ["system:serviceaccount:weavemesh:weavemesh"]}],
}


class ApiServer:
    def __init__(self, machine, address, folder):
        self.address, self._used_at = address, time.monotonic()
        self.control = PlainControlPlane(machine, address, folder, INSTALLER, report_s=300, public_address=None)
        self._keys = folder / "control" / "pki"
        self._audit_log = folder / "audit.log"
        audit_policy = folder / "audit.json"
        audit_policy.write_text(json.dumps(_AUDIT_POLICY))
        self.control.start_api_alone(
            f"--audit-policy-file={audit_policy}",
            f"--audit-log-path={self._audit_log}",
            # Otherwise a stopping server keeps its watches open for a minute.
            "--shutdown-watch-termination-grace-period=1s",
        )
        self._connection = self._connect()

    @property
    def certificate_authority(self):
        return (self._keys / "ca.crt").read_text()

    def restart(self):
        self._connection.close()
        self.control.stop_api()
        self.control.start_api()
        self._connection = self._connect()

    def request(self, method, path, body=None):
        """Send a request as an administrator, and return the decoded response."""
        if time.monotonic() > self._used_at + IDLE_S_MAX:
            self._connection.close()
            self._connection = self._connect()
        self._used_at = time.monotonic()
        kind = "application/strategic-merge-patch+json" if method == "PATCH" else "application/json"
        self._connection.request(method, path, body and json.dumps(body), {"Content-Type": kind})
        response = self._connection.getresponse()
        content = response.read()
        if response.status >= 300:
            raise LabError(f"{method} {path}: {content.decode()}")
        return json.loads(content)

    def agent_requests(self):
        """Count the agent's requests so far, by verb and resource."""
        events = map(json.loads, self._audit_log.read_text().splitlines())
        return Counter(f"{event['verb']} {event.get('objectRef', {}).get('resource', 'other')}" for event in events)

    def sent_bytes(self):
        """Return the bytes that have left the machine. The administrator's requests stay inside it."""
        return int(self.control.machine.run("cat", "/sys/class/net/eth0/statistics/tx_bytes").stdout)

    def _connect(self):
        context = ssl.create_default_context(cadata=self.certificate_authority)
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        # The API server's own client certificate belongs to an administrator.
        context.load_cert_chain(self._keys / "to-kubelet.crt", self._keys / "to-kubelet.key")
        connection = HTTPSConnection(self.address, PORT, context=context)
        # A connection that opened by itself would start from the network namespace of this process.
        connection.auto_open = False
        self.control.machine.call(connection.connect)
        return connection
