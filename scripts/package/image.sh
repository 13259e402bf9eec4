#!/usr/bin/env bash
# Acts as a container engine for a Containerfile, on a bare Debian that it may change.
# scripts/fresh.sh --image runs it there, next to the package and a base image. It starts the node
# with the privileges that docs/how-to/add-servers.md lists, has it run a VM, and stops it as an engine
# would.
set -euo pipefail
cd /root
die() {
	echo "error: $1" >&2
	tail -n 20 /var/log/container.log >&2 || true
	exit 1
}
# Drop comments and join continued lines.
lines=$(sed '/^#/d' Containerfile | sed -e :a -e '/\\$/N; s/\\\n//; ta')
value() { sed -n "s/^$1 //p" <<<"$lines"; }
words() { sed 's/.*\[//; s/\]$//; s/", *"/\n/g; s/"//g'; }

[ "$(value FROM)" = docker.io/library/debian:12-slim ] || die "the image is based on $(value FROM), and this is debian:12"
mount --bind /root/dist /mnt
while read -r run; do
	[[ $run == "--mount=type=bind,target=/mnt "* ]] || die "unsupported step: $run"
	sh -c "${run#* }" >>/var/log/container.log 2>&1 || die "a step of the Containerfile failed"
done < <(value RUN)
umount /mnt
[ -z "${ACCEL:-}" ] || {
	mkdir -p /etc/formd
	echo "accel = \"$ACCEL\"" >/etc/formd/formd.toml
}
mapfile -t entry < <(value ENTRYPOINT | words)
mapfile -t healthy < <(value HEALTHCHECK | words)

# The default capabilities of a container's root, plus net_admin.
caps=-all
for cap in chown dac_override fowner fsetid kill setgid setuid setpcap net_bind_service net_raw sys_chroot mknod audit_write setfcap \
	net_admin; do
	caps+=,+$cap
done
# The container's network has only loopback, so that the node's mesh cannot conflict with the
# machine's routes. The image lacks ip, so perl brings the interface up.
loopback='socket(S, 2, 2, 0); my $up = pack("a16 s x22", "lo", 1); ioctl(S, 0x8914, $up) or die "loopback: $!"; exec @ARGV or die $!'
unshare --net --pid --fork --mount-proc perl -e "$loopback" setpriv --bounding-set "$caps" --inh-caps=-all "${entry[@]}" >/var/log/container.out 2>/var/log/container.log &
container=$!
until_true() { # SECONDS COMMAND...
	local deadline=$((SECONDS + $1))
	shift
	until "$@" >/var/log/last 2>&1; do
		kill -0 $container 2>/dev/null || die "the container has ended"
		((SECONDS < deadline)) || die "timed out: $* ($(tail -n 5 /var/log/last))"
		sleep 0.2
	done
}
until_true 60 "${healthy[@]}"
[ -s /var/lib/formd/ticket ] || die "the first ticket is not in the volume"
! grep -q form1 /var/log/container.log || die "the log has the ticket"
echo "image: the node is healthy"

# Add the tools that build packs, as on a developer's machine.
apt-get -qq update
DEBIAN_FRONTEND=noninteractive apt-get -qq -y --no-install-recommends -o Dpkg::Use-Pty=0 install squashfs-tools >/var/log/last
od -An -v -tx1 -N32 /dev/urandom | tr -d ' \n' | form --quiet kit init --yes --no-password --key import --words-file -
form --quiet base import base.car >/dev/null
mkdir app
printf 'NAME idle\nVCPU 1\nMEM 256\nDISK 1\nENTRYPOINT ["sleep", "infinity"]\n' >app/Formfile
# The node fetches the pack from form, so form must run in the container's network.
first=$(</proc/$container/task/$container/children)
first=${first%% *}
(cd app && nsenter --target "$first" --net form ship --replicas 1 --wait --timeout 5m) || die "the node runs no virtual machine"
qemu_pids() { for p in /proc/[0-9]*; do [[ $(cat "$p/comm" 2>/dev/null) != qemu-system* ]] || echo "${p#/proc/}"; done; }
[ -n "$(qemu_pids)" ] || die "no virtual machine runs"

# The engine sends SIGTERM to the container's first process.
kill -TERM "$first"
code=0
wait $container || code=$?
[ "$code" = 0 ] || [ "$code" = 143 ] || die "the container ended with status $code"
[ -z "$(qemu_pids)" ] || die "a virtual machine has outlived the container"
grep -q 'reboot: Power down' /var/lib/formd/vms/*/console.log || die "the virtual machine did not shut down cleanly"
echo "image: ok"
