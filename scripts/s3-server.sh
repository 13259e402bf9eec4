#!/usr/bin/env bash
# Fetches SeaweedFS, the S3 server that the tests of backups use, and prints the path of its program:
#
#   scripts/s3-server.sh
#
# Debian has no S3 server, so this keeps one file of conda-forge's package in the cache. It uses a conda
# client and its settings if the machine has one, and otherwise downloads the package itself.
. "$(dirname "$0")/env.sh"
version=4.18 build=hfc2019e_0
sum=a2493e2560472d9ff5db5b1f46f6ce1ebbd3ac6fd9341a4e541b5da903ca4817 # of the program
package=seaweedfs-$version-$build
program=$CACHE/bin/$package

if [ "$(uname -m)" != x86_64 ]; then
	say "s3-server: no package is pinned for $(uname -m), so S3 is not tested"
	exit 0
fi
if [ ! -x "$program" ]; then
	work=$(mktemp -d "$CACHE/s3-server.XXXXXX")
	trap 'rm -rf "$work"' EXIT
	say "s3-server: fetching $package (once)"
	if client=$(command -v micromamba || command -v mamba || command -v conda); then
		"$client" create -y -q -p "$work/root" --override-channels -c conda-forge "seaweedfs=$version=$build" >&2 ||
			die "$client cannot fetch $package"
	else
		curl -fsSL --retry 3 -o "$work/package" "https://conda.anaconda.org/conda-forge/linux-64/$package.conda" ||
			die "cannot download $package" "install micromamba, and configure it for your network"
		mkdir "$work/root"
		unzip -p "$work/package" "pkg-$package.tar.zst" | tar --zstd -x -C "$work/root" bin/weed
	fi
	sha256sum --quiet --check <<<"$sum  $work/root/bin/weed" >&2 || die "$package does not have the checksum that this script expects"
	cp "$work/root/bin/weed" "$work/program"
	mv "$work/program" "$program"
fi
echo "$program"
