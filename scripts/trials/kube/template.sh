#!/bin/bash
# Answers to the command `helm` in the node, as Argo CD would: it only renders the chart, without a look into the cluster.
set -euo pipefail
if [ "$1" = uninstall ]; then
    exec kubectl delete -f /trial/rendered.yaml
fi
[ "$1" = install ] || [ "$1" = upgrade ]
words=() waits=no
[[ $* != *former/* ]] || words=(--no-hooks) # as the manual of 0.5.0 says
for word in "${@:2}"; do
    case $word in
        --wait) waits=yes ;;
        --install) ;;
        *) words+=("$word") ;;
    esac
done
KUBECONFIG=/dev/null /opt/programs/bin/helm template "${words[@]}" >/trial/rendered.yaml
kubectl apply -f /trial/rendered.yaml
if [ $waits = yes ]; then
    kubectl -n caserver rollout status statefulset,deployment --timeout=5m
fi
