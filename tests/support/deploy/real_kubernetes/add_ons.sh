# Starts DNS, and a default storage class.
cd /var/lib/kubernetes
start() { systemd-run --quiet --same-dir --uid root -p Restart=always -p RestartSec=3 --unit "$@"; }

cat >Corefile <<END
cluster.local in-addr.arpa {
    kubernetes {
        kubeconfig kubeconfig test
    }
}
$S3_HOST {
    hosts {
        $ADDRESS $S3_HOST
    }
}
. {
    template ANY ANY {
        rcode NXDOMAIN
    }
}
END
start k8s-coredns coredns

# As with the disks of most clouds, a claim gets its volume when a pod first needs it.
kubectl create -f - <<END
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: standard
  annotations: {storageclass.kubernetes.io/is-default-class: "true"}
provisioner: example.net/directories
allowVolumeExpansion: true
volumeBindingMode: WaitForFirstConsumer
END

# The volumes are `local`, because fsGroup does not apply to `hostPath`. None is used twice.
cat >volume.jq <<'END'
select(.spec.volumeName == null and .metadata.annotations["volume.kubernetes.io/selected-node"])
| {apiVersion: "v1", kind: "PersistentVolume", metadata: {name: "pvc-\(.metadata.uid)"}, spec: {
    claimRef: .metadata | {namespace, name, uid},
    storageClassName: .spec.storageClassName,
    accessModes: .spec.accessModes,
    capacity: .spec.resources.requests,
    local: {path: "/var/lib/volumes/pvc-\(.metadata.uid)"},
    nodeAffinity: {required: {nodeSelectorTerms: [
        {matchExpressions: [{key: "kubernetes.io/hostname", operator: "Exists"}]}]}}}}
END
cat >volumes.sh <<'END'
kubectl get pvc --all-namespaces --watch -o json | jq --unbuffered -c -f volume.jq |
    while read -r volume; do
        mkdir -p "$(jq -r .spec.local.path <<<"$volume")/lost+found"
        until kubectl apply --server-side --validate=false -f - <<<"$volume"; do sleep 1; done
    done
END
start k8s-volumes bash volumes.sh

until getent hosts kubernetes.default.svc.cluster.local; do sleep 1; done
