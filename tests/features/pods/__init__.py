"""Pods of Kubernetes: the signer, and pods as holders."""
