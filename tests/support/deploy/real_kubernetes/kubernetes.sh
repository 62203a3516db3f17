# Starts the parts of Kubernetes. Each is a unit: journalctl -u k8s-kubelet.
mkdir /var/lib/kubernetes
cd /var/lib/kubernetes
start() { systemd-run --quiet --unit "k8s-$1" --same-dir -p Restart=always -p RestartSec=3 "$@"; }

certify() { openssl req -x509 -newkey rsa:2048 -quiet -noenc -keyout "$1.key" -out "$1.crt" -subj "${@:2}"; }
signed=(-CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE)
names=$(printf ',DNS:%s' kubernetes{,.default{,.svc{,.cluster.local}}})
certify ca /CN=ca -addext keyUsage=critical,keyCertSign
certify api /CN=api "${signed[@]}" -addext "subjectAltName=IP:$ADDRESS,IP:10.15.0.1$names"
certify admin /CN=admin/O=system:masters "${signed[@]}"
openssl genrsa -out tokens.key 2048

kubectl config set-cluster test --server "https://$ADDRESS:6443" --certificate-authority ca.crt
kubectl config set-credentials admin --client-certificate admin.crt --client-key admin.key
kubectl config set-context test --cluster test --user admin
kubectl config use-context test
cp ~/.kube/config kubeconfig

start etcd --data-dir etcd --unsafe-no-fsync --log-level error
start kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address "$ADDRESS" \
    --service-cluster-ip-range 10.15.0.0/24 --authorization-mode RBAC --client-ca-file ca.crt \
    --tls-cert-file api.crt --tls-private-key-file api.key --enable-priority-and-fairness=false \
    --kubelet-client-certificate admin.crt --kubelet-client-key admin.key \
    --service-account-key-file tokens.key --service-account-signing-key-file tokens.key \
    --service-account-issuer https://kubernetes.default.svc
until kubectl get --raw /readyz &>/dev/null; do sleep 2; done

cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {x509: {clientCAFile: ca.crt}}
clusterDNS: [$ADDRESS]
clusterDomain: cluster.local
featureGates: {KubeletInUserNamespace: true}
failSwapOn: false
cgroupsPerQOS: false
enforceNodeAllocatable: []
localStorageCapacityIsolation: false
imageGCHighThresholdPercent: 100
evictionHard: {nodefs.available: "0%"}
END
alone=(--kubeconfig kubeconfig --leader-elect=false --secure-port 0)
start kube-controller-manager "${alone[@]}" --root-ca-file ca.crt --node-monitor-grace-period 10m
start kube-scheduler "${alone[@]}"
start kubelet --kubeconfig kubeconfig --config kubelet.yaml --node-ip "$ADDRESS"
start kube-proxy --kubeconfig kubeconfig --feature-gates KubeletInUserNamespace=true \
    --masquerade-all --conntrack-max-per-core 0 \
    --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0

kubectl wait --for create node/machine --timeout 2m
kubectl wait --for condition=Ready node/machine --timeout 2m
kubectl wait --for create serviceaccount/default --timeout 2m
