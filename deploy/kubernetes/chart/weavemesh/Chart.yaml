apiVersion: v2
name: weavemesh
description: Encrypted mesh overlay network for Kubernetes, without a central datastore
type: application
version: 0.8.0
appVersion: 0.8.0
kubeVersion: ">=1.20.0-0"
