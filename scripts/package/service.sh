#!/usr/bin/env bash
# Boots this machine's systemd in a container without a network, and runs a node with the package's
# units there: a VM on a bridge, a template, the mesh, an ingress, a backup and a restart of formd.
#
#   scripts/package/service.sh BIN BASE_CAR    needs root and systemd-nspawn
set -euo pipefail
die() {
	echo "error: $1" >&2
	exit 1
}

check() {
	trap 'journalctl --no-pager -u formd | tail -n 30; cat /var/lib/formd/vms/*/shim.{log,out}' ERR
	export PATH=/work/bin:$PATH HOME=/root
	systemctl start systemd-networkd
	until_true() {
		for _ in $(seq 600); do
			! eval "$1" >/dev/null 2>&1 || return 0
			sleep 0.2
		done
		echo "never true: $1" >&2
		return 1
	}
	until_true 'ip -4 address show br0 | grep 192.168.77.1'
	install -d -o 1234 -m 700 /srv/backups
	systemctl start formd
	od -An -v -tx1 -N32 /dev/urandom | tr -d ' \n' | form --quiet kit init --yes --no-password --key import --words-file -
	form --quiet base import /base.car >/dev/null
	cd "$(mktemp -d)"
	printf 'NAME idle\nVCPU 1\nMEM 256\nDISK 1\nVOLUME /data\nENTRYPOINT ["sleep", "infinity"]\n' >Formfile
	form ship --replicas 1 --wait --timeout 5m
	until_true 'grep "\"bridge_address\":\"192.168.77." /var/lib/formd/vms/*/state.json'
	until_true 'ip -details link | grep -E "tun type tun|wireguard"'
	until_true 'ss -ltn | grep ":443 "'
	form manage backups set idle --to /srv/backups
	until_true 'find /srv/backups -type f -size +1k | grep .'
	until_true 'journalctl -u formd | grep "template made"'
	before=$(pgrep -x formd-shim)
	[ "$(ps -o uid= -p "$before")" -ge 1900000000 ]
	systemctl restart formd
	form manage exec idle -- true </dev/null
	[ "$(pgrep -x formd-shim)" = "$before" ]
	formd guests shutdown
	until_true '! pgrep -x formd-shim'
	echo "service: ok"
}
if [ "${1:-}" = --inside ]; then
	set -E
	check
	exit
fi

[ $# = 2 ] || die "usage: scripts/package/service.sh BIN BASE_CAR"
here=$(dirname "$(realpath "$0")") work=$(mktemp -d "${TMPDIR:-/var/tmp}/formation-service.XXXXXX")
trap 'rm -rf --one-file-system "$work"' EXIT
mkdir -p "$work"/{units/formd.service.d,network,etc,var}
cp "$0" "$work/service.sh"
for unit in "$here"/*.{service,slice}; do
	sed 's|/usr/bin/formd|/work/bin/formd|' "$unit" >"$work/units/${unit##*/}"
done
# A container has neither kernel WireGuard nor cgroup controllers, so the unit tries what they need.
cat >"$work/units/formd.service.d/needs.conf" <<'UNIT'
[Service]
ExecStartPre=/usr/bin/nsenter --net=/proc/self/ns/net unshare --net ip link set lo up
ExecStartPre=/bin/sh -ec 'cd /sys/fs/cgroup; [ ! -d unified ] || cd unified; mkdir probe; rmdir probe'
UNIT
cat >"$work/units/check.service" <<'UNIT'
[Unit]
SuccessAction=poweroff-force
FailureAction=poweroff-force
[Service]
ExecStart=/bin/bash /work/service.sh --inside
StandardOutput=file:/work/output
UNIT
printf '[NetDev]\nName=br0\nKind=bridge\n' >"$work/network/br0.netdev"
printf '[Match]\nName=br0\n[Network]\nAddress=192.168.77.1/24\nDHCPServer=yes\nConfigureWithoutCarrier=yes\n' >"$work/network/br0.network"
printf '%s\n' 'vm-net = "bridge"' 'vm-templates = "on"' 'backup-dir = "/srv/backups"' 'no-portmap = true' \
	'ingress = true' 'ingress-acme = "internal"' >"$work/etc/formd.toml"
scope=()
[ -d /run/systemd/system ] || scope=(--keep-unit) # no systemd can make one
systemd-nspawn --quiet --boot --directory / --volatile=yes --private-network --register=no "${scope[@]}" --console=passive \
	--machine "formation-$$" --bind "$work:/work" --bind-ro "$(realpath "$1"):/work/bin" --bind-ro "$(realpath "$2"):/base.car" \
	--bind "$work/units:/etc/systemd/system" --bind "$work/network:/etc/systemd/network" --bind "$work/etc:/etc/formd" \
	--bind "$work/var:/var" -- systemd.unit=check.service systemd.firstboot=no systemd.mask=systemd-networkd-wait-online.service
cat "$work/output"
grep -q '^service: ok' "$work/output"
