# kubectl apply -k deploy/kubernetes
namespace: caserver
resources:
  - servers.yaml
  - workload.yaml
images:
  - name: caserver
    newTag: 0.3.0
# The name of a ConfigMap changes with its content, so a new configuration restarts the pods one at a time.
configMapGenerator:
  - name: caserver-servers
    files: [servers.hcl]
  - name: caserver-workload
    files: [workload.hcl]
