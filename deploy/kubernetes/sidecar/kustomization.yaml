# Two services with an agent in each pod: kubectl apply -k deploy/kubernetes/sidecar
resources:
  - web.yaml
  - shop.yaml
components:
  - ../image
