#!/bin/sh
# mmdebstrap runs this hook before it unpacks the first package. $1 is the root of the new system,
# and ARCH is its Debian architecture.
#
# The links merge /usr from the start. Without them, apt installs usrmerge and 48 MB of perl. The
# pin makes apt choose usr-is-merged instead, which only checks the result.
set -eu
[ "$SUITE" = bookworm ] || exit 0 # later suites bring the links along
root=$1
links="bin sbin lib"
[ "$ARCH" != amd64 ] || links="$links lib32 lib64 libx32"
for dir in $links; do
	mkdir -p "$root/usr/$dir"
	ln -s "usr/$dir" "$root/$dir"
done
mkdir -p "$root/etc/apt/preferences.d"
printf 'Package: usrmerge\nPin: release *\nPin-Priority: -1\n' >"$root/etc/apt/preferences.d/formation-build"
