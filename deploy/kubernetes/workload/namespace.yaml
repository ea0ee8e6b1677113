# The agents need hostPath, which the namespace of the servers forbids.
apiVersion: v1
kind: Namespace
metadata:
  name: caserver-workload
  labels:
    pod-security.kubernetes.io/enforce: privileged
