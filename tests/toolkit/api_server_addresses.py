"""Addresses of the API server, which `weavemesh manifest` and the Helm chart must read alike."""

VALID = [
    ("198.51.100.2", "198.51.100.2", "6443"),
    ("198.51.100.2:443", "198.51.100.2", "443"),
    ("API.example.com:08443", "api.example.com", "8443"),
    ("no", "no", "6443"),
    ("2001:db8::1", "2001:db8::1", "6443"),
    ("2001:db8:1:2:3:4:5:6", "2001:db8:1:2:3:4:5:6", "6443"),
    ("[2001:db8::1]", "2001:db8::1", "6443"),
    ("[2001:db8::1]:7445", "2001:db8::1", "7445"),
    ("https://api.example.com", "api.example.com", "443"),
    ("https://198.51.100.2:6443/", "198.51.100.2", "6443"),
    ("https://[2001:db8::1]", "2001:db8::1", "443"),
    ("https://[2001:db8::1]:6443", "2001:db8::1", "6443"),
]
"""Each address with its host and its port."""

INVALID = [
    "n1:",
    "n1:0",
    "n1:65536",
    "n1:https",
    ":6443",
    "6443",
    "n1 n2",
    "n1,n2",
    "n1\n",
    "-n1",
    "0.0.0.0",
    "198.51.100",
    "198.51.100.256",
    "198.51.100.0/24",
    "198.51.100.2:6443:6443",
    "[198.51.100.2]:6443",
    "[2001:db8::1",
    "2001:db8::1::2",
    "fe80::1%eth0",
    "https://",
    "http://n1:8080",
    "https://rancher.example.com/k8s/clusters/c-1",
    "https://admin:hunter2@n1",
]
