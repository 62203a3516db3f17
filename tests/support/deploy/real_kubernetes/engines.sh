# Starts the network, containerd, which runs the pods, and Docker, which only builds images.

# The bridge has no ports, so the default route leads nowhere.
ip link add lan type bridge
ip address add "$ADDRESS/24" dev lan
ip link set lan up
ip route add default dev lan
echo "nameserver $ADDRESS" >/etc/resolv.conf

mkdir -p /etc/cni/net.d /etc/docker
cat >/etc/cni/net.d/pods.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{
    "type": "bridge", "isDefaultGateway": true, "hairpinMode": true,
    "ipam": {"type": "host-local", "subnet": "10.14.0.0/16"}}]}
END
cat >/etc/containerd/config.toml <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "pause:local"
disable_cgroup = true
disable_apparmor = true
restrict_oom_score_adj = true
stats_collect_period = 3600
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "/usr/lib/cni"
END
# Docker stores images where Kubernetes looks for them.
cat >/etc/docker/daemon.json <<END
{"features": {"containerd-snapshotter": true}, "containerd-namespace": "k8s.io",
 "exec-opts": ["native.cgroupdriver=cgroupfs"], "bridge": "none", "iptables": false}
END
systemctl start containerd docker
