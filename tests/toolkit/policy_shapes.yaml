# NetworkPolicies in the shapes of common recipes, for the cluster of policy_cases.py: the `spec` of each, by its name.
deny-all-to-an-application: {podSelector: {matchLabels: {app: web}}, ingress: []}
deny-all-without-rules: {podSelector: {}}
deny-all-with-empty-labels: {podSelector: {matchLabels: null}, ingress: null}
deny-all-egress: {podSelector: {}, policyTypes: [Egress], egress: []}
deny-both-directions: {podSelector: {}, policyTypes: [Ingress, Egress]}
allow-all: {podSelector: {matchLabels: {app: web}}, ingress: [{}]}
allow-all-with-empty-peers: {podSelector: {}, ingress: [{from: [], ports: []}]}
allow-all-egress: {podSelector: {}, egress: [{}], policyTypes: [Egress]}
egress-without-types: {podSelector: {matchLabels: {app: db}}, egress: [{to: [{podSelector: {}}]}]}
rules-of-an-unnamed-type: {podSelector: {}, policyTypes: [Egress], ingress: [{from: [{podSelector: {}}]}]}
from-an-application:
  podSelector: {matchLabels: {app: db}}
  ingress: [{from: [{podSelector: {matchLabels: {app: web}}}]}]
from-several-applications:
  podSelector: {matchLabels: {app: db}}
  ingress:
    - from: [{podSelector: {matchLabels: {app: web, role: api}}}, {podSelector: {matchLabels: {app: db}}}]
from-the-own-namespace: {podSelector: {}, ingress: [{from: [{podSelector: {}}]}]}
from-all-namespaces: {podSelector: {matchLabels: {app: web}}, ingress: [{from: [{namespaceSelector: {}}]}]}
from-a-namespace: {podSelector: {}, ingress: [{from: [{namespaceSelector: {matchLabels: {team: b}}}]}]}
from-a-namespace-by-name:
  podSelector: {}
  ingress: [{from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: bare}}}]}]
from-pods-in-a-namespace:
  podSelector: {}
  ingress: [{from: [{namespaceSelector: {matchLabels: {team: b}}, podSelector: {matchLabels: {app: web}}}]}]
from-pods-or-a-namespace:
  podSelector: {}
  ingress: [{from: [{namespaceSelector: {matchLabels: {team: b}}}, {podSelector: {matchLabels: {app: web}}}]}]
from-expressions:
  podSelector: {matchExpressions: [{key: app, operator: In, values: [web, cache]}]}
  ingress:
    - from:
        - namespaceSelector: {matchExpressions: [{key: team, operator: DoesNotExist}]}
        - podSelector: {matchExpressions: [{key: app, operator: Exists}, {key: app, operator: NotIn, values: [web]}]}
from-an-empty-label: {podSelector: {}, ingress: [{from: [{namespaceSelector: {matchLabels: {group: ""}}}]}]}
to-a-port: {podSelector: {}, ingress: [{ports: [{port: 80}]}]}
to-a-protocol: {podSelector: {}, ingress: [{ports: [{protocol: UDP}, {protocol: SCTP, port: 80}]}]}
to-a-range-of-ports: {podSelector: {}, ingress: [{ports: [{port: 53, endPort: 80}]}]}
to-named-ports: {podSelector: {}, ingress: [{ports: [{port: http}, {port: dns, protocol: UDP}]}]}
only-dns:
  podSelector: {}
  policyTypes: [Egress]
  egress:
    - to: [{namespaceSelector: {}, podSelector: {matchLabels: {app: db}}}]
      ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}]
only-the-internet:
  podSelector: {}
  policyTypes: [Egress]
  egress:
    - to:
        - ipBlock: {cidr: 0.0.0.0/0, except: [10.0.0.0/8, 172.16.0.0/12, 192.168.0.0/16]}
        - ipBlock: {cidr: "::/0", except: ["fc00::/7"]}
all-fields:
  podSelector: {matchLabels: {app: db}}
  policyTypes: [Ingress, Egress]
  ingress:
    - from:
        - ipBlock: {cidr: 10.32.64.0/24, except: [10.32.64.3/32]}
        - namespaceSelector: {matchLabels: {team: b}}
        - podSelector: {matchLabels: {app: web}}
      ports: [{protocol: TCP, port: 80}]
  egress: [{to: [{ipBlock: {cidr: 10.32.0.0/24}}], ports: [{protocol: TCP, port: 81}]}]
