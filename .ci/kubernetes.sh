#!/bin/bash
# Usage: bash .ci/kubernetes.sh FOLDER COMMAND...
# Runs COMMAND beside a new Kubernetes cluster of one node, called `node`, in the namespaces of
# docker.sh. Needs what that needs, and cgroups v1. The cluster pulls no image: give it one with
# `docker save IMAGE | ctr images import -`. It has no kube-proxy, so only headless services work.
set -euo pipefail

VERSION=1.34
NODE_IP=10.244.0.1
VOLUMES=24 # a volume is not used again after its claim was deleted
STATE=/kubernetes

fail() { echo "$*" >&2; exit 1; }

# Usage: install_programs PREFIX
install_programs() {
    [ ! -e "$1/.complete" ] || return 0
    echo "kubernetes: installing Kubernetes $VERSION and CoreDNS from conda-forge" >&2
    rm -rf "$1"
    micromamba create --yes --quiet --always-copy --prefix "$1" --override-channels --channel conda-forge \
        kubernetes-{server,node,client}=$VERSION coredns
    touch "$1/.complete"
}

start() { "$@" >"$1.log" 2>&1 & }

await() {
    timeout 300 sh -c "until $1; do sleep 0.5; done" >/dev/null 2>&1 ||
        fail "Kubernetes did not start: \`$1\` fails; see the logs in $folder/docker-root$STATE"
}

set_up_node() {
    mount --make-rshared / # the kubelet's mounts have to reach the containers
    hostname node
    echo '127.0.0.1 localhost node' >/etc/hosts
    ip link add cni0 type bridge
    ip link set cni0 address 02:00:00:00:00:01 up # or it would change as pods come and go
    ip address add $NODE_IP/24 dev cni0
    iptables --insert FORWARD --in-interface cni0 --jump ACCEPT # Docker drops what is not its own
}

start_control_plane() {
    local token
    token=$(openssl rand -hex 16)
    echo "$token,admin,admin,system:masters" >tokens.csv
    openssl genrsa -out accounts.key 2048
    cat >"$KUBECONFIG" <<END
{apiVersion: v1, kind: Config, current-context: it, contexts: [{name: it, context: {cluster: it, user: it}}],
 clusters: [{name: it, cluster: {server: "https://$NODE_IP:6443", certificate-authority: $STATE/tls/apiserver.crt}}],
 users: [{name: it, user: {token: "$token"}}]}
END
    start etcd --data-dir etcd --unsafe-no-fsync --heartbeat-interval 1000 --election-timeout 5000
    start kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir tls --advertise-address $NODE_IP \
        --token-auth-file tokens.csv --authorization-mode RBAC --service-cluster-ip-range 10.96.0.0/24 \
        --service-account-{,signing-}key-file=accounts.key --service-account-issuer https://kubernetes.default.svc \
        --kubelet-preferred-address-types InternalIP
    await 'kubectl get --raw /readyz'
    start kube-controller-manager --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0 \
        --service-account-private-key-file accounts.key --root-ca-file tls/apiserver.crt
    start kube-scheduler --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0
}

# A name is cached for 30 s, and so is the answer that there is none. Names outside of the cluster are unknown.
start_dns() {
    cat >Corefile <<END
cluster.local {
    bind $NODE_IP
    kubernetes cluster.local {
        kubeconfig $KUBECONFIG it
        ttl 30
    }
    cache 30
}
. {
    bind $NODE_IP
    template ANY ANY {
        rcode NXDOMAIN
    }
}
END
    start coredns
}

start_runtime() {
    mkdir cni
    cat >cni/pods.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "cni0",
  "ipam": {"type": "host-local", "subnet": "${NODE_IP%.1}.0/24", "dataDir": "$STATE/addresses"}}]}
END
    cat >containerd.toml <<END
version = 2
root = "$STATE/containerd"
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "docker.io/library/pause:1"
  restrict_oom_score_adj = true # no process here is to outlive those of the machine
  disable_apparmor = true
  cni = {bin_dir = "/usr/lib/cni", conf_dir = "$STATE/cni"}
END
    start containerd --config containerd.toml
    await 'ctr version'
    # Each pod has a container that only holds its namespaces.
    docker image inspect pause:1 >/dev/null 2>&1 ||
        { echo /usr/bin/sleep; ldd /usr/bin/sleep | grep -o '/[^ ]*'; } | cut -c 2- | tar -chC / -T - |
        docker import --change 'ENTRYPOINT ["/usr/bin/sleep", "infinity"]' - pause:1 >/dev/null
    docker save pause:1 | ctr images import - >/dev/null
}

start_kubelet() {
    cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDNS: [$NODE_IP]
clusterDomain: cluster.local
cgroupDriver: cgroupfs
failCgroupV1: false
failSwapOn: false
protectKernelDefaults: true
oomScoreAdj: 0
maxOpenFiles: $(ulimit -Hn)
makeIPTablesUtilChains: false
imageGCHighThresholdPercent: 100
evictionHard: {nodefs.available: 100Mi}
podLogsDir: $STATE/pods
END
    mkdir pods
    start kubelet --config kubelet.yaml --kubeconfig "$KUBECONFIG" --node-ip $NODE_IP \
        --root-dir $STATE/kubelet --cert-dir $STATE/kubelet/pki
    await 'kubectl wait --for condition=Ready node/node --timeout 60s'
}

# Like a new disk, each volume belongs to root and has lost+found. Kubernetes applies fsGroup to them.
add_volumes() {
    {
        echo '---
          {apiVersion: storage.k8s.io/v1, kind: StorageClass, provisioner: kubernetes.io/no-provisioner,
           volumeBindingMode: WaitForFirstConsumer,
           metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}}'
        for number in $(seq $VOLUMES); do
            install -d -m 755 "volumes/$number"
            install -d -m 700 "volumes/$number/lost+found"
            echo "---
              {apiVersion: v1, kind: PersistentVolume, metadata: {name: v$number}, spec: {storageClassName: local,
               capacity: {storage: 100Gi}, accessModes: [ReadWriteOnce], local: {path: $STATE/volumes/$number}, nodeAffinity:
               {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}}}}"
        done
    } | kubectl create -f - >/dev/null
}

[ $# -ge 2 ] || fail 'usage: bash .ci/kubernetes.sh FOLDER COMMAND...'
folder=$1
shift

if [ -n "${IN_DOCKER_NAMESPACES:-}" ]; then
    export PATH=$PATH:/programs/kubernetes-$VERSION/bin KUBECONFIG=$STATE/kubeconfig
    export CONTAINERD_NAMESPACE=k8s.io PRIVATE_KUBERNETES=1
    rm -rf $STATE
    mkdir $STATE
    (
        cd $STATE
        set_up_node
        start_runtime
        start_control_plane
        start_dns
        start_kubelet
        add_volumes
    )
    exec "$@" # the cluster's processes end with the namespace
fi

[ "$(id -u)" -eq 0 ] && command -v apt-get >/dev/null || fail 'a private Kubernetes cluster needs root on Debian'
command -v micromamba >/dev/null || fail 'a private Kubernetes cluster needs micromamba, to fetch Kubernetes from conda-forge'
grep -q '^[0-9]*:memory:' /proc/self/cgroup ||
    fail 'a private Kubernetes cluster needs cgroups v1; use a virtual machine that boots with systemd.unified_cgroup_hierarchy=0 SYSTEMD_CGROUP_ENABLE_LEGACY_FORCE=1'
install_programs "$(realpath -m "$folder")/programs/kubernetes-$VERSION"
exec bash .ci/docker.sh "$folder" bash .ci/kubernetes.sh "$folder" "$@"
