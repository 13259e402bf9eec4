# Paths and helper functions that the other scripts source.
# shellcheck shell=bash
set -euo pipefail
ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
cd "$ROOT"

# The cache contains the base image and tools, and survives `make clean`. Set FORMATION_CACHE to
# share it between checkouts.
CACHE=${FORMATION_CACHE:-$ROOT/.cache}
DEMO=$ROOT/.demo
BASE_CAR=$CACHE/base.car
mkdir -p "$CACHE/bin"

# A user's PATH may lack the sbin folders and the folder of Go's own installer.
PATH=$PATH:/usr/local/sbin:/usr/sbin:/sbin:/usr/local/go/bin
for dir in /usr/lib/go-*/bin; do
	[ -d "$dir" ] && PATH=$PATH:$dir
done
export PATH
# -buildvcs=false lets a checkout that another user owns build too; the Makefile passes the version.
# The other flags must match the Makefile, or everything is compiled twice.
export GOFLAGS="${GOFLAGS:-} -buildvcs=false -trimpath -tags=grpcnotrace -gcflags=all=-dwarf=false"

say() { printf '%s\n' "$*" >&2; }
die() {
	say "error: $1"
	shift
	for hint in "$@"; do say "hint: $hint"; done
	exit 1
}

# have_base succeeds if the cached base is current: it lists the package rsync, which older bases
# lack.
have_base() { [ -s "$CACHE/base.cid" ] && LC_ALL=C grep -qsaE 'rsync [0-9][!-~]* (amd|arm)64' "$BASE_CAR"; }

# need_arm64 installs the tools for arm64, and stops the script if this machine cannot run such programs.
need_arm64() {
	scripts/setup.sh arm64
	arch-test arm64 >/dev/null || die "this machine does not run programs for arm64" \
		"unless systemd runs, first: sudo mount -t binfmt_misc none /proc/sys/fs/binfmt_misc" \
		"turn qemu-user-static on: sudo /lib/systemd/systemd-binfmt /usr/lib/binfmt.d/qemu-aarch64.conf"
}

# now prints seconds with two decimals; since START prints the difference.
now() { printf '%s.%02d' "$(printf '%(%s)T' -1)" "$((10#${EPOCHREALTIME#*[.,]} / 10000))"; }
since() { LC_ALL=C awk -v a="$1" -v b="$(now)" 'BEGIN { printf "%.1f", b - a }'; }

# poll SECONDS COMMAND... repeats the command until it succeeds, and fails after the timeout.
poll() {
	local deadline=$((SECONDS + $1))
	shift
	until "$@"; do
		((SECONDS < deadline)) || return 1
		# Sleep for 0.2 s.
		read -rt 0.2 <> <(:) || true
	done
}

# create_private FILE creates a file that only this user can read, or restricts an existing one.
create_private() { (umask 077 && : >>"$1") && chmod 600 "$1"; }

# make_kit creates a throwaway kit in FORM_CONFIG. Its key comes from a random seed, so no recovery
# words can end up in a log.
make_kit() {
	od -An -v -tx1 -N32 /dev/urandom | tr -d ' \n' |
		bin/form --quiet kit init --yes --key import --words-file -
}

# list_entries reads the output of form --json pack inspect, and prints "KIND ROOT" for each entry. It
# relies on form printing one JSON field per line.
list_entries() {
	awk -F'"' '
		$2 == "kind" { kind = $4 }
		$2 == "/" && kind != "" { print kind, $4; kind = "" }'
}

# copy_example DIR copies the README's example without a lock. A build writes one, and a lock in the
# checkout would fail once Debian drops its versions.
copy_example() {
	rm -rf "$1"
	cp -r "$ROOT/docs/examples/hello-server" "$1"
	rm -f "$1/Formfile.lock"
}
