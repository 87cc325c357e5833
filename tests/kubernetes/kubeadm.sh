#!/bin/sh
# kubeadm for a user of the lab. `init` needs the lab's configuration file, and kubeadm refuses options beside one. So
# this script writes the options into the file. It refuses options that it does not know.
set -e
run() { env -i PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/root "$@"; }
if [ "$1" != init ]; then
    run kubeadm.real "$@"
    exit
fi
shift
while [ $# -gt 0 ]; do
    case $1 in
    --control-plane-endpoint) endpoint=$2 ;;
    --pod-network-cidr) pod_range=$2 ;;
    *) echo "the lab's kubeadm does not know $1" >&2; exit 2 ;;
    esac
    shift 2
done
sed -i "s|@ENDPOINT@|$endpoint|; s|@POD_RANGE@|$pod_range|" /etc/kubeadm/init.yaml
run kubeadm.real init --config /etc/kubeadm/init.yaml
# The CoreDNS of conda-forge is older than the options that kubeadm gives to its cache.
kubectl() { run kubectl --kubeconfig /etc/kubernetes/admin.conf -n kube-system "$@"; }
kubectl get configmap coredns -o json | sed 's/cache 30 {[^}]*}/cache 30/' | kubectl replace -f -
