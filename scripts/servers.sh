#!/usr/bin/env bash
# Prepares what the tests in cmd/internal/rig/e2e/servers make their servers from. It installs nothing.
#
#   scripts/servers.sh DIR         DIR/tools: the packages of sshd and sudo that this machine lacks;
#                                  DIR/pebble: an ACME authority
#   scripts/servers.sh DIR bare    also DIR/bare: a Debian root with only systemd, sshd and sudo, and a
#                                  mirror with what Formation's package needs
. "$(dirname "$0")/env.sh"
dir=${1:?a folder}
[ "$(id -u)" = 0 ] && command -v apt-get >/dev/null || exit 0 # the tests are for root on Debian

# fetch FOLDER ARGUMENT... downloads packages, and those that they need.
fetch() {
	mkdir -p "$1/partial"
	local get=(apt-get -qq -y --download-only --no-install-recommends -o DPkg::Lock::Timeout=120 -o Dir::Cache::archives="$1" install "${@:2}")
	"${get[@]}" </dev/null || { apt-get -qq update && "${get[@]}" </dev/null; }
}

if [ ! -e "$dir/tools/done" ]; then
	rm -rf "$dir/tools"
	fetch "$dir/tools" openssh-server sudo
	for deb in "$dir"/tools/*.deb; do
		case ${deb##*/} in
		\** | libc6_* | libc-bin_*) ;; # no match for the glob, or the C library, which must stay the machine's
		*) dpkg-deb --fsys-tarfile "$deb" >"$deb.tar" ;;
		esac
	done
	rm -f "$dir"/tools/*.deb
	touch "$dir/tools/done"
fi
if [ ! -e "$dir/pebble/done" ]; then
	rm -rf "$dir/pebble"
	fetch "$dir/pebble" --reinstall pebble
	dpkg-deb -x "$dir"/pebble/pebble_*.deb "$dir/pebble"
	touch "$dir/pebble/done"
fi
[ "${2:-}" = bare ] && [ ! -e "$dir/bare/done" ] || exit 0

say "servers: a bare Debian root in $dir/bare"
rm -rf --one-file-system "$dir/bare"
depends="ca-certificates e2fsprogs iproute2 mmdebstrap mount nftables openssh-client qemu-system-x86 squashfs-tools uidmap util-linux"
mmdebstrap --quiet --variant=minbase --include=systemd,openssh-server,sudo --keyring="$ROOT/fogvm/build/base/keys/debian-archive-keyring.gpg" \
	--customize-hook='mkdir -p "$1/srv/mirror/partial"' \
	--customize-hook="APT_CONFIG=\$MMDEBSTRAP_APT_CONFIG apt-get -qq -y --download-only --no-install-recommends -o Dir::Cache::archives=\"\$1/srv/mirror\" install $depends" \
	bookworm "$dir/bare"
cd "$dir/bare/srv/mirror"
for deb in *.deb; do
	mv "$deb" "${deb%%_*}.deb" # apt would read the % of a version's epoch as an escape
	deb=${deb%%_*}.deb
	dpkg-deb -f "$deb"
	printf 'Filename: ./%s\nSize: %s\nSHA256: %s\n\n' "$deb" "$(stat -c %s "$deb")" "$(sha256sum <"$deb" | cut -d ' ' -f 1)"
done >Packages
echo 'deb [trusted=yes] file:/srv/mirror ./' >"$dir/bare/etc/apt/sources.list"
touch "$dir/bare/done"
