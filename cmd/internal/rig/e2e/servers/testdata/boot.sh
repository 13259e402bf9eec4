#!/usr/bin/env bash
# Becomes process 1 of a server. The caller has made its namespaces.
#
#   boot.sh DIR LOWER NAME    DIR is the lab, LOWER the root that the server changes a private copy of
#
# With LOWER=/, the server is this machine with sshd and sudo added, and with a stand-in for systemd.
set -euo pipefail
lab=$1 lower=$2 name=$3 here=$(dirname "$(realpath "$0")")
read -r _ # the caller has added the network card
mount --make-rprivate /
top=$lab/$name root=$lab/$name/root
mount -t tmpfs -o size=40G,mode=755 tmpfs "$top"
mkdir "$top"/{upper,work,root}
mount -t overlay -o "lowerdir=$lower,upperdir=$top/upper,workdir=$top/work" overlay "$root"
for dir in dev run tmp; do mount -t tmpfs -o mode=755 tmpfs "$root/$dir"; done
chmod 1777 "$root/tmp"
cp -a /dev/{null,zero,full,random,urandom,tty} "$root/dev/"
mkdir "$root"/dev/{pts,shm} "$root/run/sshd"
mount -t devpts -o newinstance,ptmxmode=666 devpts "$root/dev/pts"
ln -s pts/ptmx "$root/dev/ptmx"
ln -s /proc/self/fd "$root/dev/fd"
mount -t proc proc "$root/proc"
mount --bind -o ro "$root/proc/sys" "$root/proc/sys"
mount -t sysfs -o ro sysfs "$root/sys"

if [ "$lower" = / ]; then
	for archive in "$FORMATION_SERVERS"/tools/*.tar; do
		[ ! -e "$archive" ] || tar -C "$root" --keep-directory-symlink -xpf "$archive"
	done
	mkdir -p "$root/opt/formation" "$root/run/systemd/system"
	mount --bind -o ro "$FORMATION_BIN" "$root/opt/formation"
	install -t "$root/usr/bin" "$here/systemctl" "$here/journalctl"
	for dir in etc/apt/sources.list.d var/lib/apt/lists; do mount -t tmpfs -o mode=755 tmpfs "$root/$dir"; done
	init=(bash -c '/usr/sbin/sshd -D -e & wait') # bash reaps orphans
else
	mount -t cgroup2 cgroup2 "$root/sys/fs/cgroup"
	init=(/lib/systemd/systemd)
fi
cp "$lab/host_key" "$lab/key.pub" "$root/run/"
cd "$root"
mkdir .host
pivot_root . .host
umount -l /.host
hash -r

# From here on, every path is the server's own.
hostname "$name"
echo "$name" >/etc/hostname
rm -f /etc/hosts /etc/resolv.conf /etc/machine-id
printf '127.0.0.1 localhost %s\n' "$name" >/etc/hosts
echo 'nameserver 192.168.90.1' >/etc/resolv.conf
tr -d - </proc/sys/kernel/random/uuid >/etc/machine-id
[ "$lower" != / ] || rm -rf /etc/apt/sources.list /etc/formd /var/lib/formd /root/.bashrc
install -m 600 /run/host_key /etc/ssh/host_key
install -m 644 /run/key.pub /etc/ssh/authorized_keys
printf '%s\n' 'Port 2222' 'HostKey /etc/ssh/host_key' 'AuthorizedKeysFile /etc/ssh/authorized_keys' 'UsePAM no' 'StrictModes no' >/etc/ssh/sshd_config
id sshd >/dev/null 2>&1 || useradd --system sshd
usermod -p '*' root

# The user's login shell is not sh: it prints a banner, and runs only commands of one word.
printf '#!/bin/sh\nprintf "Welcome!\\nfact systemd bm8=\\nno line end"\nexec "$2"\n' | install /dev/fd/0 /usr/local/bin/odd-shell
useradd --shell /usr/local/bin/odd-shell --home-dir / deputy
echo "deputy:$FORMATION_SUDO_PASSWORD" | chpasswd --crypt-method SHA256
printf '%s\n' 'Defaults requiretty, use_pty' 'deputy ALL=(ALL) ALL' | install -m 440 /dev/fd/0 /etc/sudoers

exec env -i container=formation-test PATH=/usr/sbin:/usr/bin:/sbin:/bin setpriv --bounding-set -sys_time,-sys_module,-sys_rawio,-mac_admin,-syslog "${init[@]}"
