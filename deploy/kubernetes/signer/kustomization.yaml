# The signer for pod certificates: kubectl apply -k deploy/kubernetes/signer
namespace: caserver
resources:
  - rbac.yaml
  - signer.yaml
components:
  - ../image
# The name of a ConfigMap changes with its content, so a new configuration restarts the pods.
configMapGenerator:
  - name: caserver-signer
    files: [signer.hcl]
