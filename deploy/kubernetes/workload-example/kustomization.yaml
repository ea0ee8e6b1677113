# Two services that use the agent on their node: kubectl apply -k deploy/kubernetes/workload-example
resources:
  - example.yaml
components:
  - ../image
