# Two services with pod certificates: kubectl apply -k deploy/kubernetes/example
namespace: shop
resources:
  - namespace.yaml
  - web.yaml
  - shop.yaml
components:
  - ../image
