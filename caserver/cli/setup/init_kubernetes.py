"""The files of ``init -kubernetes``: the secrets of a new cluster, and the manifest that takes them to Kubernetes."""

from __future__ import annotations

import base64

MANIFEST = "kubernetes.yaml"
BACKUP = "backup.snap"  # the name in the volume of a restore
_NAMESPACE = """\
# For `kubectl create -f`. This file holds the cluster secret and the first management token: keep it safe.
apiVersion: v1
kind: Namespace
metadata:
  name: caserver
  labels:
    pod-security.kubernetes.io/enforce: restricted
"""
_OBJECT = """\
---
apiVersion: v1
kind: Secret
metadata:
  name: {name}
  namespace: caserver
data:
  {key}: "{value}"
"""


def manifest(*, cluster_secret: str, token: str, https_ca: str) -> str:
    """Return the Namespace and the Secrets that the chart and the files in ``deploy/kubernetes`` name."""
    secrets = (
        ("caserver-cluster", "cluster_secret", cluster_secret),
        ("caserver-management", "management.token", token),
        ("caserver-https", "ca.crt", https_ca),
    )
    return _NAMESPACE + "".join(
        _OBJECT.format(name=name, key=key, value=base64.b64encode(text.encode()).decode())
        for name, key, text in secrets
    )
