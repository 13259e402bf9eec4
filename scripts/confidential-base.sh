#!/usr/bin/env bash
# Derives the confidential base from the cached base and bin/form-guest-confidential, and prints its
# CID. It builds again when one of them has changed. DIR defaults to the cache, and gets:
#
#   DIR/confidential-base.car, DIR/confidential-base.cid
#   DIR/confidential    firmware.fd, vmlinuz, initramfs.cpio, modules.sqfs, rootfs.sqfs, and base.json
#                       from form --json pack inspect
#
#   scripts/confidential-base.sh [DIR]
#
# The parts from Debian's archive stay in the cache; remove confidential-parts there for newer ones.
. "$(dirname "$0")/env.sh"
dir=${1:-$CACHE}
agent=bin/form-guest-confidential
[ -x bin/form ] && [ -x "$agent" ] || die "bin/form or $agent is missing" "make build"
parent=$(scripts/base.sh)
mkdir -p "$dir"
exec 9>"$CACHE/confidential.lock"
flock 9
files=$dir/confidential
inputs="$parent $(cat "$agent" fogvm/build/base/confidential*.go fogvm/confidential/ovmf/*.go | sha256sum)"
if [ -s "$dir/confidential-base.car" ] && [ -s "$CACHE/confidential-parts/parts.json" ] && grep -qsxF "$inputs" "$files/inputs"; then
	cat "$dir/confidential-base.cid"
	exit 0
fi
kit=$(mktemp -d)
trap 'rm -rf "$kit"' EXIT
export FORM_CONFIG=$kit/config XDG_DATA_HOME=$kit/data XDG_CACHE_HOME=$kit/cache FORM_PASSWORD=formation-base
make_kit >/dev/null
bin/form --quiet base import "$BASE_CAR" >/dev/null
cid=$(bin/form base build --confidential --assembled "$CACHE/confidential-parts" | tail -n 1)
rm -rf "$files"
mkdir "$files"
bin/form --quiet pack export "$cid" -o "$kit/base.car" >/dev/null
mv "$kit/base.car" "$dir/confidential-base.car"
bin/form --json pack inspect "$cid" >"$files/base.json"
declare -A names=([firmware]=firmware.fd [kernel]=vmlinuz [initrd]=initramfs.cpio [modules]=modules.sqfs [rootfs]=rootfs.sqfs)
while read -r kind root; do
	mv "$kit/data/form/store/images/$root.img" "$files/${names[$kind]}"
done < <(list_entries <"$files/base.json")
echo "$cid" >"$dir/confidential-base.cid"
echo "$inputs" >"$files/inputs"
echo "$cid"
