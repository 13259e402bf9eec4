#!/usr/bin/env bash
# Installs, uses, upgrades and removes the package on a bare machine. scripts/fresh.sh --deb runs it
# there, next to the package.
set -euo pipefail
die() {
	echo "error: $1" >&2
	tail -n 20 /var/log/formd.log >&2 || true
	exit 1
}
export DEBIAN_FRONTEND=noninteractive
apt-get -qq update
apt-get -qq -y -o Dpkg::Use-Pty=0 install --no-install-recommends ./formation_*.deb >/var/log/install.log 2>&1 || {
	tail -n 30 /var/log/install.log
	exit 1
}
# On a real machine systemd starts formd.
formd run >/var/log/formd.ready 2>/var/log/formd.log &
for _ in $(seq 300); do
	! grep -q '^ready ' /var/log/formd.ready || break
	sleep 0.2
done

# The README's next two commands. The key comes from a random seed, so that no recovery words end up
# in the log.
od -An -v -tx1 -N32 /dev/urandom | tr -d ' \n' |
	form kit init --yes --base --no-password --key import --words-file -
cd /usr/share/doc/formation/examples/hello-server
form ship --replicas 1 --wait --timeout 5m

answer() { printf 'GET / HTTP/1.0\r\n\r\n' | timeout 60 form proxy hello-server 8080 | tr -d '\r' | tail -n 1; }
qemu_pids() { for p in /proc/[0-9]*; do [[ $(cat "$p/comm" 2>/dev/null) != qemu-system* ]] || echo "${p#/proc/}"; done; }
[[ $(answer) == "hello from "* ]] || die "hello-server answers: $(answer)"
before=$(qemu_pids)
[ -n "$before" ] || die "no virtual machine runs"

cd /root
apt-get -qq -y -o Dpkg::Use-Pty=0 --reinstall install ./formation_*.deb >>/var/log/install.log 2>&1
[ "$(qemu_pids)" = "$before" ] || die "the upgrade ended a virtual machine"
man=$(zcat /usr/share/man/man1/form-ship.1.gz)
[[ $man == *"form-ship"* ]] || die "there is no manual page of form ship"

apt-get -qq -y -o Dpkg::Use-Pty=0 remove formation >/var/log/remove.log 2>&1
grep -q '/var/lib/formd' /var/log/remove.log || die "removing the package does not say where the data is"
apt-get -qq -y -o Dpkg::Use-Pty=0 purge formation >/var/log/remove.log 2>&1
[ -s /var/lib/formd/node.key ] || die "the data is gone"
[ ! -e /etc/formd/formd.toml ] || die "purging leaves the settings"
echo "package: ok"
