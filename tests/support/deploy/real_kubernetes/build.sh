# Fills the current directory with `root`, the files of the machine. Only this needs a network.
# Arguments: the owner of the files, a Python with pip, a constraints file, and requirements.
set -euo pipefail
umask 022
owner=$1 python=$2 constraints=$3
shift 3

debian() { unshare --mount mmdebstrap --variant=apt --dpkgopt=force-unsafe-io --include="$2" trixie "$1"; }

rm -rf root conda conda3 python base.tar
debian base.tar catatonit
debian root "systemd dbus procps iproute2 iptables openssl curl rsync jq redis-tools \
    docker.io docker-cli docker-buildx containernetworking-plugins etcd-server"
rm root/etc/systemd/system/*.wants/*

# Debian's Python is too old. The machine runs the image's environment, so both get the same one.
mkdir -p python/usr/local/bin
micromamba create --quiet --yes -c conda-forge --prefix "$PWD/python/opt/python" \
    --relocate-prefix /opt/python --always-copy 'python=3.15.*=*_cp315'
ln -s /opt/python/bin/python{,3} python/usr/local/bin
tar --append --file base.tar -C python ./opt/python ./usr/local/bin
cp -a python/. root

micromamba create --quiet --yes -c conda-forge --prefix "$PWD/conda" \
    kubernetes-{server,node,client}=1.34.3 kubernetes-helm=4.2.0 coredns=1.8.4
cp -L conda/bin/{kube*,helm,coredns} root/usr/local/bin
micromamba create --quiet --yes -c conda-forge --prefix "$PWD/conda3" kubernetes-helm=3.19.0
cp -L conda3/bin/helm root/usr/local/bin/helm3

# PySyncObj is published only as source.
"$python" -m pip wheel --quiet --wheel-dir root/wheels -c "$constraints" pysyncobj
"$python" -m pip download --quiet --dest root/wheels --find-links root/wheels \
    --python-version 3.15 --only-binary :all: -c "$constraints" "$@"

mv base.tar root
rm -r conda conda3 python
chown -hR "$owner:$owner" root
