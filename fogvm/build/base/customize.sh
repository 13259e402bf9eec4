#!/bin/sh
# mmdebstrap runs this hook after it has installed the packages, while apt can still use the
# archive. $1 is the root of the new system, and ARCH is its Debian architecture. The files in
# $1/.formation do not enter the root file system: split.go moves them out.
#
# The hook unpacks the kernel instead of installing it. Its package needs an initramfs generator,
# a boot loader's hooks and 100 MB more, and a guest that boots with -kernel and -initrd uses none.
set -eu
root=$1
side=$root/.formation
in_root() { chroot "$root" env LC_ALL=C DEBIAN_FRONTEND=noninteractive "$@"; }

mkdir -p "$side/deb" "$side/tree"
image=$(in_root apt-cache depends "linux-image-cloud-$ARCH" |
	sed -n 's/^ *Depends: \(linux-image-[0-9].*\)$/\1/p' | head -n 1)
if [ -z "$image" ]; then
	echo "no kernel package: linux-image-cloud-$ARCH names none" >&2
	exit 1
fi
echo "kernel: $image" >&2
in_root sh -euc 'cd /.formation/deb && apt-get -qq -o APT::Sandbox::User=root download "$1"' sh "$image"
in_root sh -euc 'dpkg-deb -x /.formation/deb/*.deb /.formation/tree'
release=${image#linux-image-}
if [ -d "$side/tree/usr/lib/modules" ]; then
	# From Debian 13 on, each module is compressed. The agent loads only plain ones, and squashfs compresses them anyway.
	in_root sh -euc 'mkdir /.formation/deb/xz && cd /.formation/deb/xz
		apt-get -qq -o APT::Sandbox::User=root download xz-utils && dpkg-deb -x ./*.deb .
		find /.formation/tree -name "*.ko.xz" -exec usr/bin/xz --decompress {} +'
	mkdir -p "$side/tree/lib"
	mv "$side/tree/usr/lib/modules" "$side/tree/lib/"
	ln -s ../../lib/modules "$side/tree/usr/lib/modules" # for depmod
fi
in_root depmod -b /.formation/tree "$release"
printf '%s\n' "$release" >"$side/release"
in_root sh -euc 'dpkg-deb -f /.formation/deb/*.deb Package Version Architecture' |
	sed 's/^[^:]*: //' | paste -sd ' ' - >"$side/kernel-package"
sha256sum "$side"/deb/*.deb | cut -d ' ' -f 1 >"$side/kernel-sha256"
in_root dpkg-query -W -f '${Package} ${Version} ${Architecture}\n' | LC_ALL=C sort >"$side/packages"
rm -rf "$side/deb"

# The guest uses the public archive, even if this build uses a mirror.
cat >"$root/etc/apt/sources.list" <<SOURCES
deb http://deb.debian.org/debian $SUITE main
deb http://deb.debian.org/debian $SUITE-updates main
deb http://deb.debian.org/debian-security $SUITE-security main
SOURCES
rm -f "$root"/etc/apt/sources.list.d/*.list "$root"/etc/apt/sources.list.d/*.sources \
	"$root"/etc/apt/preferences.d/formation-build

# sshd accepts only keys, unless the agent allows passwords. sshd keeps the first
# value it reads, so a drop-in that sorts before this one overrides it.
cat >"$root/etc/ssh/sshd_config.d/50-formation.conf" <<'SSHD'
PasswordAuthentication no
KbdInteractiveAuthentication no
PermitRootLogin prohibit-password
UseDNS no
PrintMotd no
SSHD
chmod 0644 "$root/etc/ssh/sshd_config.d/50-formation.conf" "$root/etc/apt/sources.list"
# Each guest generates its host keys. All guests would share a key in the base.
rm -f "$root"/etc/ssh/ssh_host_*

# A guest has no keyboard, and is replaced instead of upgraded, so it needs none of these units.
# They are disabled and not masked, so that a Formfile can enable them.
for unit in apt-daily.timer apt-daily-upgrade.timer dpkg-db-backup.timer e2scrub_all.timer e2scrub_reap.service fstrim.timer getty@tty1.service; do
	in_root systemctl --quiet disable "$unit" || echo "no unit $unit" >&2
done

# Packages whose maintainer scripts link man pages fail without the folders.
for section in 1 2 3 4 5 6 7 8; do
	mkdir -p "$root/usr/share/man/man$section"
done
: >"$root/etc/machine-id"
echo formation >"$root/etc/hostname"
: >"$root/etc/resolv.conf"
: >"$root/etc/motd"
