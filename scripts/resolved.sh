#!/usr/bin/env bash
# Unpacks the real services that splitdns is tested against:
#
#   scripts/resolved.sh DIR    DIR/root: systemd-resolved, D-Bus and their missing dependencies
#                              DIR/resolvconf/PACKAGE: the two implementations of resolvconf
#
# It installs nothing, because the packages would take over /etc/resolv.conf. If the download fails,
# DIR stays incomplete and the test reports that.
. "$(dirname "$0")/env.sh"
dir=${1:?a folder}
[ ! -e "$dir/done" ] || [ ! -e "$dir/resolvconf" ] || exit 0
[ "$(id -u)" = 0 ] && command -v apt-get >/dev/null || exit 0 # the test is for root on Debian

# first_available PACKAGE... prints the first of the packages that this release has.
first_available() {
	local package
	for package in "$@"; do
		case $(apt-cache policy "$package" | sed -n 's/^ *Candidate: *//p') in
		'' | '(none)') ;;
		*)
			echo "$package"
			return
			;;
		esac
	done
}
fetch() {
	apt-get -qq -y --download-only --no-install-recommends -o DPkg::Lock::Timeout=120 -o Dir::Cache::archives="$dir/debs" \
		install "$(first_available systemd-resolved systemd)" "$(first_available dbus-daemon dbus)" </dev/null
}
rm -rf "$dir"
mkdir -p "$dir/debs/partial" "$dir/root"
fetch || { apt-get -qq update && fetch; } || {
	say "resolved: cannot download systemd-resolved, so it is not tested"
	exit 0
}
for deb in "$dir"/debs/*.deb; do
	case ${deb##*/} in
	\** | libc6_* | libc-bin_*) ;; # no match for the glob, or the C library, which must stay the machine's
	*) dpkg-deb -x "$deb" "$dir/root" ;;
	esac
done
mkdir "$dir/resolvconf"
for package in resolvconf openresolv; do
	(cd "$dir/debs" && apt-get -qq -o APT::Sandbox::User=root download $package)
	dpkg-deb -x "$dir/debs/$package"_*.deb "$dir/resolvconf/$package"
done
rm -rf "$dir/debs"
touch "$dir/done"
