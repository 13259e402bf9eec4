#!/usr/bin/env bash
# Prepares the real base and pack that some tests need, in DIR:
#
#   DIR/store             a store that holds the debian:12 base
#   DIR/vm                vmlinuz, modules.cpio, modules.sqfs, rootfs.sqfs, and
#                         layer-N.sqfs (topmost first) of the example pack, which
#                         has python3
#
#   scripts/fixtures.sh DIR
#
# It keeps DIR until the base, the example or this script changes.
. "$(dirname "$0")/env.sh"
dir=${1:?a folder}
inputs=$(cat "$CACHE/base.cid" docs/examples/hello-server/{Formfile,hello.py} scripts/fixtures.sh | sha256sum)
! grep -qsxF "$inputs $dir" "$dir/inputs" || exit 0
rm -rf "$dir"
mkdir -p "$dir/vm" "$dir/data/form"
export FORM_CONFIG=$dir/config XDG_DATA_HOME=$dir/data XDG_CACHE_HOME=$dir/cache FORM_PASSWORD=fixtures
form=$ROOT/bin/form
make_kit >/dev/null
base=$("$form" --quiet base import "$BASE_CAR" | tail -n 1)
copy_example "$dir/hello-server"
pack=$("$form" --quiet pack build "$dir/hello-server" | tail -n 1)
ln -s data/form/store "$dir/store"

entries() { "$form" --json pack inspect "$1" | list_entries; }
link_image() { ln -s "$dir/store/images/$1.img" "$dir/vm/$2"; }
while read -r kind root; do
	case $kind in
	kernel) link_image "$root" vmlinuz ;;
	initrd) link_image "$root" modules.cpio ;;
	modules) link_image "$root" modules.sqfs ;;
	rootfs) link_image "$root" rootfs.sqfs ;;
	esac
done < <(entries "$base")
n=0
while read -r kind root; do
	[ "$kind" = layer ] || continue
	link_image "$root" "layer-$n.sqfs"
	n=$((n + 1))
done < <(entries "$pack")
for file in vmlinuz modules.cpio modules.sqfs rootfs.sqfs layer-0.sqfs; do
	[ -s "$dir/vm/$file" ] || die "the fixtures lack $file"
done
echo "$inputs $dir" >"$dir/inputs"
