# The image of every pod. All other directories include this file.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
images:
  - name: caserver
    newName: caserver
    newTag: 0.6.0
