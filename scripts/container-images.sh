#!/usr/bin/env bash
# Builds both Containerfiles, and loads them into the Docker of a server's root, because an emulated server would
# need half an hour for that. scripts/server-image.sh gives this script its own mounts and processes.
#
#   scripts/container-images.sh ROOT PACKAGE
. "$(dirname "$0")/env.sh"
root=${1:?a root} package=${2:?a package}
mount --bind "$root" "$root"
for dir in run tmp; do mount -t tmpfs tmpfs "$root/$dir"; done
mount -t proc proc "$root/proc"
mount --rbind /sys "$root/sys"
work=$root/tmp
images() { buildah --root "$work/images" --runroot "$work/run" --storage-driver vfs "$@"; }

# Tests use no registry, so a root from Debian's archive stands in for the image that FROM names.
mmdebstrap --quiet --mode=root --variant=apt --keyring="$ROOT/fogvm/build/base/keys/debian-archive-keyring.gpg" bookworm "$work/debian.tar"
debian=$(images from scratch)
images add --quiet "$debian" "$work/debian.tar" /
images commit --quiet --rm "$debian" docker.io/library/debian:12-slim
install -D -t "$work/dist" "$package"
for kind in "" minimal; do
	name=formation${kind:+-$kind}
	images build --quiet --pull-never --isolation chroot --format docker -f "Containerfile${kind:+.$kind}" -t "$name" "$work/dist"
	images push --quiet "$name" "docker-archive:$work/$name.tar:$name:latest"
done

unshare --net chroot "$root" dockerd --log-level error --iptables=false --bridge none --storage-driver overlay2 &
engine=$!
poll 120 chroot "$root" docker version >/dev/null 2>&1 || die "Docker does not start in $root"
for name in formation formation-minimal; do chroot "$root" docker load --quiet --input "/tmp/$name.tar"; done
kill $engine
wait $engine
