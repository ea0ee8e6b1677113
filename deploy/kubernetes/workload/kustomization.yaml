# The workload agent on each node: kubectl apply -k deploy/kubernetes/workload
namespace: caserver-workload
resources:
  - namespace.yaml
  - workload.yaml
components:
  - ../image
# The name of a ConfigMap changes with its content, so a new configuration restarts the pods.
configMapGenerator:
  - name: caserver-workload
    files: [workload.hcl]
