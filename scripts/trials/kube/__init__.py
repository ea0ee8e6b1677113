"""The trial of `scripts/kube`: the guides for Kubernetes and Compose, typed on a real node."""
