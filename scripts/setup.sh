#!/usr/bin/env bash
# Installs the missing packages that Formation needs, on Debian and Ubuntu.
#
#   scripts/setup.sh          packages for building and running
#   scripts/setup.sh check    also the packages for make check
#   scripts/setup.sh test     also the packages for tests
#   scripts/setup.sh images   also the tools that build container images for tests
#   scripts/setup.sh bench    also those tools, and the programs that benchmarks compare with
#   scripts/setup.sh arm64    also the tools that build and test for arm64 on amd64
#   scripts/setup.sh build    only the packages for compiling
#
# The script never prompts, keeps installed packages, and returns quickly if nothing is missing.
. "$(dirname "$0")/env.sh"

case $(uname -m) in
x86_64) qemu=qemu-system-x86 qemu_cmd=qemu-system-x86_64 ;;
aarch64) qemu=qemu-system-arm qemu_cmd=qemu-system-aarch64 ;;
*) die "no set-up for $(uname -m)" "amd64 and arm64 are supported" ;;
esac

# package | a command or file that it provides | purpose
needs="
$qemu|$qemu_cmd|runs the virtual machines
mmdebstrap|mmdebstrap|makes the Debian base image
squashfs-tools|sqfstar|packs images and layers
e2fsprogs|mkfs.ext4|formats the guests' disks
openssh-client|ssh|form ssh
iproute2|ip|networks of nodes and tests
nftables|nft|firewall rules of nodes, faults in tests
wireguard-tools|wg|inspects the mesh
mount|losetup|mounts images and sandboxes
util-linux|unshare|sandboxes
gcc|gcc|compiles the Automerge engine (cgo)
libc6-dev|/usr/include/stdio.h|compiles the Automerge engine (cgo)
ca-certificates|/etc/ssl/certs/ca-certificates.crt|TLS to the Go module proxy
git|git|the build records the commit
make|make|runs the build
"
if [ "$(id -u)" != 0 ] || [ "${1:-}" = test ]; then
	needs+="uidmap|newuidmap|builds images without root
"
fi
if [ "${1:-}" = test ] || [ "${1:-}" = check ]; then
	# Node.js checks the console's script, reads our CAR files and runs E2B's SDK. Debian's is too old.
	have_node=$(node -p 'parseInt(process.versions.node)' 2>/dev/null || true)
	((${have_node:-0} >= 26)) && command -v npm >/dev/null ||
		die "the checks need Node.js 26 or newer${have_node:+ (found $have_node)}, with npm" "get both from https://nodejs.org/en/download"
fi
if [ "${1:-}" = test ]; then
	needs+="bind9-dnsutils|dig|tests our DNS server with an independent client
iputils-ping|ping|pings over the mesh
tcpdump|tcpdump|shows what a host sees of its guests
rsync|rsync|copies over form proxy
curl|curl|tests the ingress with an independent client
chromium|chromium|tests the console and the pages of simulated runs
prometheus|promtool|checks the example alerts
docker-registry|docker-registry|tests pulls against a real registry
unzip|unzip|unpacks the S3 server for tests
zstd|zstd|unpacks the S3 server for tests
qemu-system-arm|qemu-system-aarch64|tests the probe for KVM on arm64
qemu-utils|qemu-io|tests our NBD server with an independent client
libnbd-bin|nbdcopy|tests our NBD server with an independent client
"
fi
if [ "${1:-}" = test ] && [ -n "${FORMATION_ALL:-}" ]; then
	needs+="systemd-container|systemd-nspawn|reboots a machine that has joined the mesh
buildah|buildah|builds the container images for a server with Docker
ifupdown|ifup|tests the fix of a host's network settings
dnsmasq-base|dnsmasq|tests the fix of a host's network settings
gnumeric|ssconvert|opens a usage report in a real spreadsheet
"
fi
if [ "${1:-}" = arm64 ]; then
	needs+="gcc-aarch64-linux-gnu|aarch64-linux-gnu-gcc|compiles the Automerge engine for arm64
libc6-dev-arm64-cross|/usr/aarch64-linux-gnu/include/stdio.h|compiles the Automerge engine for arm64
qemu-user-static|qemu-aarch64-static|runs the packages' scripts in a base for arm64
arch-test|arch-test|tells whether that works
qemu-system-arm|qemu-system-aarch64|emulates a server
"
fi
if [ "${1:-}" = bench ]; then
	needs+="restic|restic|the backups that ours are measured against
caddy|caddy|the proxy that the ingress is measured against
fio|fio|the loads for disks
passt|passt|the user-mode network that ours is measured against
qemu-utils|qemu-nbd|the target of QEMU's mirror, which copies are measured against
"
fi
if [ "${1:-}" = test ] || [ "${1:-}" = images ] || [ "${1:-}" = bench ]; then
	needs+="busybox-static|/var/lib/dpkg/info/busybox-static.list|the programs in the container images of tests
musl-tools|musl-gcc|makes a test image with another C library
squashfs-tools-ng|sqfs2tar|makes a test image of the Debian base
"
fi

if [ "${1:-}" = build ]; then
	needs=$(grep -E '^(gcc|libc6-dev|ca-certificates|git|make)\|' <<<"$needs")
fi

missing=()
while IFS='|' read -r package probe why; do
	[ -n "$package" ] || continue
	case $probe in
	/*) [ -e "$probe" ] && continue ;;
	*) command -v "$probe" >/dev/null && continue ;;
	esac
	say "setup: $package is missing ($why)"
	missing+=("$package")
done <<<"$needs"

# go.mod names the Go version, and any Go from 1.21 on downloads that version.
go_minor() { go version 2>/dev/null | sed -n 's/^go version go1\.\([0-9]*\).*/\1/p'; }
have_go=$(go_minor || true)
need_go=$((${have_go:-0} < 21))

# From Ubuntu 24.04 on, a program needs an AppArmor profile to build images without root.
profile=(formation-"$(cksum <<<"$ROOT" | cut -d ' ' -f 1)" "$ROOT/bin/form")
need_profile=0
if [ "$(id -u)" != 0 ] && scripts/package/apparmor.sh needed "${profile[@]}"; then
	say "setup: AppArmor has no profile for $ROOT/bin/form (builds images without root)"
	need_profile=1
fi

[ ${#missing[@]} -gt 0 ] || [ "$need_go" = 1 ] || [ "$need_profile" = 1 ] || exit 0

as_root=()
if [ "$(id -u)" != 0 ]; then
	hints=()
	[ ${#missing[@]} = 0 ] || hints+=("as root: apt-get install --no-install-recommends ${missing[*]}")
	[ "$need_profile" = 0 ] || hints+=("as root: $ROOT/scripts/package/apparmor.sh install ${profile[*]}")
	command -v sudo >/dev/null || die "set-up needs root, and there is no sudo" "${hints[@]}"
	as_root=(sudo)
	[ -t 0 ] || as_root=(sudo -n)
fi
if [ "$need_profile" = 1 ]; then
	"${as_root[@]}" "$ROOT/scripts/package/apparmor.sh" install "${profile[@]}" ||
		die "cannot load the AppArmor profile" "build as root: sudo make demo"
fi
[ ${#missing[@]} -gt 0 ] || [ "$need_go" = 1 ] || exit 0
command -v apt-get >/dev/null || die "this is neither Debian nor Ubuntu" "install by hand: ${missing[*]}"

log=$CACHE/setup.log
: >"$log"
start=$(now)
apt() {
	"${as_root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get -qq -o DPkg::Lock::Timeout=120 -o Dpkg::Use-Pty=0 "$@" </dev/null >>"$log" 2>&1
}
say "setup: updating the package lists (log: $log)"
apt update || say "setup: apt-get update failed for some source; continuing with the existing lists"

# go_package prints the first Go package of this release that is new enough.
go_package() {
	local package
	for package in golang-go golang-1.{27,26,25,24,23,22,21}-go; do
		case $(apt-cache policy "$package" | sed -n 's/^ *Candidate: *\(2:\)\{0,1\}//p') in
		1.2[1-9]* | 1.[3-9][0-9]*)
			echo "$package"
			return
			;;
		esac
	done
	return 1
}
if [ "$need_go" = 1 ]; then
	package=$(go_package) ||
		die "Go 1.21 or newer is needed${have_go:+ (found 1.$have_go)}, and this release's archive has none" \
			"get it from https://go.dev/dl/ and unpack it to /usr/local/go; it is found there without changing PATH"
	say "setup: $package is missing (builds everything; it fetches the Go version that go.mod names)"
	missing+=("$package")
fi

# Recommended packages would add a desktop viewer, firmware and a host kernel.
say "setup: installing ${missing[*]}"
if ! apt install -y --no-install-recommends "${missing[@]}"; then
	tail -n 20 "$log" >&2
	die "apt-get could not install ${missing[*]}" "the whole log is $log" "on Ubuntu these are in the universe component"
fi
# The tests need only the programs of these packages. Their servers would listen on ports 9090 and 5000.
for server in prometheus docker-registry; do
	case " ${missing[*]} " in
	*" $server "*)
		if [ -d /run/systemd/system ]; then
			"${as_root[@]}" systemctl disable --now "$server" >>"$log" 2>&1 || say "setup: the server $server is running; stop it with: systemctl disable --now $server"
		elif [ -x "/etc/init.d/$server" ]; then
			"${as_root[@]}" sh -c 'update-rc.d "$0" disable && "/etc/init.d/$0" stop' "$server" >>"$log" 2>&1 || say "setup: the server $server may be running; stop it with: service $server stop"
		fi
		;;
	esac
done
say "setup: done in $(since "$start") s"
