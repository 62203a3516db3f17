# Fills the current directory with `root`, the files of the machine. Only this needs a network.
# Arguments: the owner of the files, a Python with pip, a constraints file, and requirements.
set -euo pipefail
umask 022
owner=$1 python=$2 constraints=$3
shift 3

debian() { unshare --mount mmdebstrap --variant=apt --dpkgopt=force-unsafe-io --include="$2" trixie "$1"; }

rm -rf root conda conda3 base.tar
debian base.tar "python3-venv python-is-python3 catatonit"
debian root "python3 systemd dbus procps iproute2 iptables openssl curl rsync jq redis-tools \
    docker.io docker-cli docker-buildx containernetworking-plugins etcd-server"
rm root/etc/systemd/system/*.wants/*

micromamba create --quiet --yes -c conda-forge --prefix "$PWD/conda" \
    kubernetes-{server,node,client}=1.34.3 kubernetes-helm=4.2.0 coredns=1.8.4
cp -L conda/bin/{kube*,helm,coredns} root/usr/local/bin
micromamba create --quiet --yes -c conda-forge --prefix "$PWD/conda3" kubernetes-helm=3.19.0
cp -L conda3/bin/helm root/usr/local/bin/helm3

# PySyncObj is published only as source.
"$python" -m pip wheel --quiet --wheel-dir root/wheels -c "$constraints" pysyncobj
"$python" -m pip download --quiet --dest root/wheels --find-links root/wheels \
    --python-version 3.13 --only-binary :all: -c "$constraints" "$@"

mv base.tar root
rm -r conda conda3
chown -hR "$owner:$owner" root
