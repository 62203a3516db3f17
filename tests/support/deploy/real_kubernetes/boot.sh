# Process 1 of the machine: makes /mnt the root directory, and becomes systemd.
mount --rbind /mnt /mnt
cd /mnt
mount -t proc none proc
mount -t sysfs none sys
mount -t cgroup2 none sys/fs/cgroup
mount -t tmpfs -o mode=755 none dev
for name in null zero full random urandom tty; do
    touch dev/$name
    mount --bind /dev/$name dev/$name
done
mkdir dev/pts
mount -t devpts -o newinstance,ptmxmode=666 none dev/pts
ln -s pts/ptmx dev/ptmx
touch dev/console
pivot_root . mnt
umount --lazy /mnt
mount --make-rshared /

echo machine >/etc/hostname
echo '127.0.0.1 localhost machine' >/etc/hosts
echo booted
exec env -i container=other /lib/systemd/systemd
