# Process 1 of a machine of `tests.support.deploy.hosts`: makes its files, and becomes systemd.
# Arguments: SOURCE TARGET ro|rw, for each directory that it shares with the test.
set -eu
umask 022

mount -t tmpfs -o mode=755 none /run
mkdir /run/hosts /run/outer-proc /run/dev /run/units
while (($#)); do
    mkdir -p "/run/shared$2"
    mount --bind -o "$3" "$1" "/run/shared$2"
    shift 3
done
for path in /var /root /home /tmp; do mount -t tmpfs -o mode=755 none $path; done
chmod 1777 /tmp
mkdir -p /var/lib /var/log /var/cache /var/tmp
mount --rbind /run/shared/opt /opt
for path in /etc /usr/local; do
    mkdir -p /run/upper$path /run/work$path
    mount -t overlay -o lowerdir=$path,upperdir=/run/upper$path,workdir=/run/work$path none $path
done
ip link set lo up
echo 1 >/proc/sys/net/ipv4/ip_forward

# systemd gets no device, kernel setting, unit or writable file of the machine that runs the test.
cp -a /dev/{null,zero,full,random,urandom,tty} /run/dev
mount -t tmpfs -o mode=755 none /dev
cp -a /run/dev/* /dev
mkdir /dev/pts
mount -t devpts -o newinstance,ptmxmode=666 none /dev/pts
ln -s pts/ptmx /dev/ptmx
mount --bind /proc /run/outer-proc
mount -t proc none /proc
mount --bind -o ro /proc/sys /proc/sys
mount -t sysfs -o ro none /sys
mount -t cgroup2 none /sys/fs/cgroup
cp /lib/systemd/system/{*.target,systemd-journald.service,systemd-journald.socket} /run/units
mount --bind /run/units /lib/systemd/system
mount -t tmpfs none /lib/systemd/system-generators
mount -t tmpfs -o mode=755 none /etc/systemd
mount -o remount,bind,ro /

rm -rf /etc/{raftkv,machine-id,hosts} /usr/local/{bin,src}/raftkv
mkdir -p /etc/systemd/system/sysinit.target.wants /usr/local/src
ln -s /lib/systemd/system/systemd-journald.service /etc/systemd/system/sysinit.target.wants
printf '[Manager]\nDefaultEnvironment=%s\n' "$SERVICE_VARIABLES" >/etc/systemd/system.conf
printf '[Journal]\nAudit=\nReadKMsg=no\n' >/etc/systemd/journald.conf
echo 'hosts: files' >/etc/nsswitch.conf

echo booted
exec setpriv --bounding-set=-sys_boot,-sys_module,-sys_rawio,-sys_time,-syslog,-audit_control \
    env -i container=other /lib/systemd/systemd --unit=multi-user.target
