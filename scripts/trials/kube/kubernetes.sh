# kubernetes.sh FEATURE_GATES RUNTIME_CONFIG, in the node: starts Kubernetes with one kubelet.
set -euo pipefail
gates=--feature-gates=$1 apis=--runtime-config=$2 ip=10.17.0.1
mkdir -p /trial/kubernetes /etc/cni/pods /etc/containerd/hosts/registry.example.com
cd /trial/kubernetes
daemon() { setsid "$@" &>>"/trial/logs/$1" </dev/null & }

certify() { # NAME SUBJECT OPTION...
    openssl req -x509 -quiet -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -keyout "$1.key" -out "$1.crt" -subj "${@:2}"
}
user() { # NAME SUBJECT OPTION...
    certify "$@" -CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE
    cat >"$1.conf" <<END
apiVersion: v1
kind: Config
current-context: trial
contexts: [{name: trial, context: {cluster: trial, user: $1}}]
clusters: [{name: trial, cluster: {server: "https://$ip:6443", certificate-authority: $PWD/ca.crt}}]
users: [{name: $1, user: {client-certificate: $PWD/$1.crt, client-key: $PWD/$1.key}}]
END
}
certify ca /CN=trial -addext keyUsage=keyCertSign
user api /CN=api -addext "subjectAltName=IP:$ip,IP:10.96.0.1,DNS:kubernetes.default.svc"
user admin /O=system:masters/CN=admin
user node /O=system:nodes/CN=system:node:node
openssl genrsa -out accounts.key 2048

printf 'server = "http://127.0.0.1"\n[host."http://127.0.0.1"]\n' >/etc/containerd/hosts/registry.example.com/hosts.toml
cat >/etc/containerd/config.toml <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "registry.example.com/pause:1"
restrict_oom_score_adj = true # pods get no advantage over other processes of the machine
cni.bin_dir = "/usr/lib/cni"
cni.conf_dir = "/etc/cni/pods"
registry.config_path = "/etc/containerd/hosts"
END
cat >/etc/cni/pods/pods.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [
  {"type": "ptp", "ipam": {"type": "host-local", "subnet": "10.244.0.0/24", "routes": [{"dst": "10.0.0.0/8"}]}}]}
END
cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {x509: {clientCAFile: $PWD/ca.crt}}
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
clusterDNS: [$ip]
clusterDomain: cluster.local
protectKernelDefaults: true
oomScoreAdj: $(cat /proc/self/oom_score_adj)
maxOpenFiles: $(ulimit -Hn)
failCgroupV1: false
failSwapOn: false
imageGCHighThresholdPercent: 100
evictionHard: {nodefs.available: 1Gi}
END
# The times are those of kubeadm.
cat >Corefile <<END
cluster.local {
    bind $ip
    kubernetes {
        kubeconfig admin.conf trial
        ttl 30
    }
    cache 30
}
END
ip route replace 10.96.0.0/16 dev node0

daemon etcd --data-dir=etcd --unsafe-no-fsync
daemon containerd
daemon kube-apiserver "$gates" "$apis" --etcd-servers=http://127.0.0.1:2379 --advertise-address=$ip \
    --service-cluster-ip-range=10.96.0.0/16 --tls-cert-file=api.crt --tls-private-key-file=api.key --client-ca-file=ca.crt \
    --authorization-mode=Node,RBAC --enable-admission-plugins=NodeRestriction \
    --service-account-issuer=https://kubernetes.default.svc --service-account-{,signing-}key-file=accounts.key \
    --kubelet-client-certificate=admin.crt --kubelet-client-key=admin.key
timeout 180 sh -c 'until kubectl get --raw /readyz 2>/dev/null; do sleep 1; done'
daemon kube-controller-manager "$gates" --kubeconfig=admin.conf --leader-elect=false --root-ca-file=ca.crt
daemon kube-scheduler --kubeconfig=admin.conf --leader-elect=false
daemon kubelet "$gates" --config=kubelet.yaml --kubeconfig=node.conf --node-ip=$ip
daemon kube-proxy --kubeconfig=admin.conf --conntrack-max-per-core=0 --conntrack-tcp-timeout-{established,close-wait}=0
daemon coredns

for number in $(seq 40); do # empty volumes for the claims of the servers
    mkdir -p "/var/volumes/$number"
    cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: volume-$number}
spec:
  capacity: {storage: 1Gi}
  accessModes: [ReadWriteOnce]
  local: {path: /var/volumes/$number}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/os, operator: Exists}]}]}}
END
done | kubectl apply -f -
kubectl wait --for=create node/node --timeout=90s
kubectl wait --for=condition=Ready node/node --timeout=90s
