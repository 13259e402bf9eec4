#!/usr/bin/env bash
# Writes the disk, kernel and initrd of a Debian server for make test-servers into DIR, once. It needs root.
#
#   scripts/server-image.sh DIR SUITE[-arm64]
#   scripts/server-image.sh DIR bookworm-docker PACKAGE    with ufw, Docker, and the container images of that package
. "$(dirname "$0")/env.sh"
dir=${1:?a folder} kind=${2:?a suite}
suite=${kind%-*} arch=amd64 qemu=qemu-system-x86
[[ $kind != *-arm64 ]] || arch=arm64 qemu=qemu-system-arm
package=${3:-} more=
[ -z "$package" ] || more=,docker.io,ufw
[ ! -e "$dir/disk" ] || [ "$package" -nt "$dir/disk" ] || exit 0
say "servers: an image of $kind in $dir"
root=$dir/root
rm -rf --one-file-system "$root"
mkdir -p "$dir"
# The second list is what Formation's package needs, because apt is slow under emulation.
mmdebstrap --quiet --mode=root --variant=apt --architectures="$arch" --keyring="$ROOT/fogvm/build/base/keys/debian-archive-keyring.gpg" \
	--dpkgopt=force-unsafe-io --dpkgopt='path-exclude=/usr/share/locale/*' \
	--include="linux-image-cloud-$arch",systemd-sysv,systemd-resolved,dbus,udev,kmod,openssh-server,procps,zstd$more \
	--include=ca-certificates,e2fsprogs,iproute2,mmdebstrap,mount,nftables,"$qemu",squashfs-tools,uidmap \
	"$suite" "$root"
[ -z "$package" ] || unshare --mount --pid --fork --mount-proc scripts/container-images.sh "$root" "$package"
chroot "$root" systemctl --quiet enable systemd-networkd
chroot "$root" systemctl --quiet mask apt-daily.timer apt-daily-upgrade.timer systemd-firstboot apparmor ldconfig
rm -f "$root"/etc/apt/sources.list{,.d/*} "$root"/etc/{hostname,dpkg/dpkg.cfg.d/99mmdebstrap} "$root"/etc/ssh/ssh_host_*
echo '/dev/vda / ext4 defaults 0 1' >"$root/etc/fstab"
echo 'Port 2222' >"$root/etc/ssh/sshd_config.d/lab.conf"
printf '%s\n' FallbackDNS= LLMNR=no MulticastDNS=no Cache=no >>"$root/etc/systemd/resolved.conf"
ln -sf ../run/systemd/resolve/stub-resolv.conf "$root/etc/resolv.conf"
mkdir -p "$root/root/.ssh"
cp "$root"/boot/vmlinuz-* "$dir/kernel"
cp "$root"/boot/initrd.img-* "$dir/initrd"
mkfs.ext4 -q -F -d "$root" "$dir/disk.part" 40G
rm -rf --one-file-system "$root"
mv "$dir/disk.part" "$dir/disk"
