#!/usr/bin/env bash
# Checks that the README's commands need no undocumented install step. It creates a bare Debian root
# with only git, make, ca-certificates and this machine's Go and Node.js, and clones the checkout
# into it. It runs both commands there, in private mount, PID, IPC and UTS namespaces.
#
#   scripts/fresh.sh                make demo && make test
#   scripts/fresh.sh CMD...         run these commands instead, e.g. "make demo"
#   scripts/fresh.sh --user CMD...  as an ordinary user who may use sudo
#   scripts/fresh.sh --deb          no checkout: installs the package, ships an app,
#                                   upgrades while it runs, and removes the package
#   scripts/fresh.sh --image FILE   builds the image of a Containerfile, runs a node with
#                                   a VM in it, and stops it
#   DEB=FILE                        use this package instead of building one
#   ACCEL=tcg                       with --image: run without KVM
#   WORKTREE=1                      include uncommitted changes
#
# Needs root and mmdebstrap. Leaves no file, process or mount.
. "$(dirname "$0")/env.sh"
[ "$(id -u)" = 0 ] || die "make fresh needs root" "sudo make fresh"
mode=root
case ${1:-} in
--user | --deb | --image)
	mode=${1#--}
	shift
	;;
--*) die "unknown option $1" "scripts/fresh.sh [--user|--deb|--image FILE] [CMD...]" ;;
esac
scripts/setup.sh
packages=git,make,ca-certificates,libatomic1 # Node.js needs the last
case $mode in
root) home=/root ;;
user) home=/home/dev packages+=,sudo ;;
deb | image)
	home=/root packages=ca-certificates
	[ -n "${DEB:-}" ] || DEB=$(scripts/package/build.sh)
	;;
esac
if [ "$mode" = image ]; then
	[ -r "${1:-}" ] || die "there is no Containerfile ${1:-}" "scripts/fresh.sh --image Containerfile"
	containerfile=$1
	scripts/base.sh >/dev/null
	set -- "bash /root/image.sh"
fi
if [ $# = 0 ]; then
	if [ "$mode" = deb ]; then set -- "bash /root/package.sh"; else set -- "make demo" "make test"; fi
fi

root=$(mktemp -d "${TMPDIR:-/var/tmp}/formation-fresh.XXXXXX")
trap 'rm -rf --one-file-system "$root"' EXIT
log=$CACHE/fresh.log

say "fresh: a bare Debian root in $root"
mmdebstrap --quiet --variant=minbase --include="$packages" \
	--keyring="$ROOT/fogvm/build/base/keys/debian-archive-keyring.gpg" "${SUITE:-bookworm}" "$root" >"$log" 2>&1 || {
	tail -n 20 "$log" >&2
	die "mmdebstrap failed" "the whole log is $log"
}
# Copy the name servers and certificates, which depend on the site and not on the installation.
cp --remove-destination -L /etc/resolv.conf "$root/etc/resolv.conf"
cp -L /etc/ssl/certs/ca-certificates.crt "$root/etc/ssl/certs/ca-certificates.crt"
path=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
[ "$mode" != user ] || path=/usr/local/bin:/usr/bin:/bin:/usr/local/games:/usr/games
settings=(HOME=$home "PATH=$path" LANG=C.UTF-8 CI=true SSL_CERT_FILE=/etc/ssl/certs/ca-certificates.crt
	NODE_EXTRA_CA_CERTS=/etc/ssl/certs/ca-certificates.crt)
for name in http_proxy https_proxy no_proxy HTTP_PROXY HTTPS_PROXY NO_PROXY npm_config_registry ACCEL; do
	[ -z "${!name:-}" ] || settings+=("$name=${!name}")
done

work=$home/formation
as=()
if [ "$mode" = deb ]; then
	work=$home
	cp "$DEB" "$root/root/formation_fresh.deb"
	cp scripts/package/package.sh "$root/root/"
elif [ "$mode" = image ]; then
	work=$home
	mkdir "$root/root/dist"
	cp "$DEB" "$root/root/dist/"
	cp scripts/package/image.sh "$BASE_CAR" "$root/root/"
	cp "$containerfile" "$root/root/Containerfile"
else
	cp -a "$(go env GOROOT)" "$root/usr/local/go"
	cp -L "$(command -v node)" "$root/usr/local/bin/node"
	cp -a "$(dirname "$(readlink -f "$(command -v npm)")")/.." "$root/usr/local/lib/npm"
	ln -s ../lib/npm/bin/npm-cli.js "$root/usr/local/bin/npm"
	settings+=("PATH=$path:/usr/local/go/bin")
	for name in GOPROXY GOSUMDB GONOSUMDB GONOPROXY GOPRIVATE; do
		settings+=("$name=$(go env $name)")
	done
	if [ "$mode" = user ]; then
		chroot "$root" useradd --create-home --shell /bin/bash dev
		echo 'dev ALL=(ALL) NOPASSWD: ALL' >"$root/etc/sudoers.d/dev"
		as=(setpriv --reuid=dev --regid=dev --init-groups)
	fi
	if [ -n "${WORKTREE:-}" ]; then
		mkdir "$root$work"
		find . -maxdepth 1 -mindepth 1 ! -name .cache ! -name .demo ! -name bin ! -name dist -exec cp -a -t "$root$work" {} +
	else
		git clone --quiet --no-hardlinks "$ROOT" "$root$work"
		[ -z "$(git status --porcelain)" ] || say "fresh: uncommitted changes are not tested; WORKTREE=1 includes them"
	fi
	[ "$mode" != user ] || chroot "$root" chown -R dev:dev "$work"
fi

cat >"$root/fresh" <<'RUN'
set -eu
cd "$1"
shift
for command in "$@"; do
	echo "fresh: $command"
	sh -c "$command" </dev/null
done
RUN
# Use pivot_root instead of chroot, because namespaces and pivot_root must work inside as on a real
# machine. Packages change the group of /dev/kvm, so the root gets its own device node.
enter='
	mount --bind "$0" "$0"
	cd "$0"
	mkdir -p .host
	mount --rbind /dev dev
	if [ -e dev/kvm ]; then
		cp -a dev/kvm .kvm
		mount --bind .kvm dev/kvm
	fi
	mount --rbind /sys sys
	mount -t proc proc proc
	hostname fresh
	pivot_root . .host
	umount -l /.host
	exec env -i "$@"'
say "fresh: running $*${as[0]:+ as an ordinary user}"
code=0
unshare --mount --pid --fork --kill-child --ipc --uts --propagation private \
	sh -euc "$enter" "$root" "${settings[@]}" "${as[@]}" sh /fresh "$work" "$@" 2>&1 | tee -a "$log" || code=$?
if grep -qF " $root" /proc/mounts; then
	die "a mount was left below $root"
fi
[ "$code" = 0 ] || die "the commands failed on a bare Debian (status $code)" "the whole log is $log"
echo "fresh: ok"
