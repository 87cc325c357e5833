#cloud-config
# Joins a mesh as an ephemeral host. Replace the address, FINGERPRINT, PRINT-THE-SECRET, ADMIN-KEY and host1.
runcmd:
  - set -e
  - address=https://example.org/weavemesh
  - curl -fsSL --retry 8 --retry-connrefused -o /run/weavemesh-install.sh "$address/install.sh"
  - sh /run/weavemesh-install.sh "$address" --key FINGERPRINT
  - mkdir -p /etc/weavemesh
  - (umask 077; PRINT-THE-SECRET >/etc/weavemesh/secret)
  - weavemesh up --enable --ephemeral --admin ADMIN-KEY --wait 300 host1
