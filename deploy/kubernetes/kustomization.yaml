# The servers: kubectl apply -k deploy/kubernetes
# The signer and the workload agents have directories of their own. The name of the image is in image/.
namespace: caserver
resources:
  - servers.yaml
components:
  - image
# The name of a ConfigMap changes with its content, so a new configuration restarts the pods one at a time.
configMapGenerator:
  - name: caserver-servers
    files: [servers.hcl]
