#!/bin/sh
# Finishes an installation that a shutdown or a dead host has interrupted. Until then, apt installs no update.
set -eu
broken=$(dpkg-query -W -f '${db:Status-Abbrev} ${binary:Package}\n' | grep -E '^i([HUFWt]|.R)') || [ -n "$(ls /var/lib/dpkg/updates)" ] || exit 0
export DEBIAN_FRONTEND=noninteractive DPKG_FORCE=confdef,confold
work=$(mktemp -d -p /var/tmp)
trap 'rm -rf "$work"' EXIT
cd "$work"
# apt refuses to work on packages that are half unpacked.
for package in $(echo "$broken" | sed -En 's/^i(H.|.R) //p'); do
	apt-get -q download "$package" || { apt-get -q update && apt-get -q download "$package"; }
	dpkg --force-depends --unpack ./*.deb
	rm ./*.deb
done
dpkg --configure --pending || echo "apt installs what is missing"
apt-get -qy --no-remove --fix-broken install
