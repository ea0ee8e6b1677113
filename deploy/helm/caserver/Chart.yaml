apiVersion: v2
name: caserver
description: The servers of caserver, and its signer for Secrets and pod certificates
version: 0.6.0
appVersion: 0.6.0
kubeVersion: ">=1.29.0-0"
