#!/usr/bin/env bash
# Writes everything that a user downloads into DIR, by default dist/release. CONTRIBUTING.md
# explains the files and the variables.
#
#   scripts/release/build.sh [DIR]
#
# Each file contains the hashes of those before it: bases, package, form, install.sh, SHA256SUMS.
# goreleaser cannot keep that order, because it builds all programs first.
out=$(realpath -m "${1:-$(dirname "$0")/../../dist/release}")
[ -z "${BASES:-}" ] || BASES=$(realpath -m "$BASES")
. "$(dirname "$0")/../env.sh"
umask 022
export LC_ALL=C TZ=UTC

url=${RELEASE_URL:-}
url=${url%/}
all="linux-amd64 linux-arm64 darwin-amd64 darwin-arm64"
read -ra platforms <<<"${PLATFORMS:-$all}"
[[ $url =~ ^(https?://[][A-Za-z0-9._~:/%+=-]+)?$ ]] ||
	die "RELEASE_URL is not the plain address of a folder" "for example: make release RELEASE_URL=https://example.org/formation/v1.2.0"
for platform in "${platforms[@]}"; do
	[[ " $all " == *" $platform "* ]] || die "PLATFORMS names $platform" "choose among: $all"
done
[ -z "${BASES:-}" ] || [ -e "$BASES/base-debian12-amd64.car" ] || die "$BASES has no base-debian12-amd64.car" "set BASES to the folder of a release"
[ ! -e "$out" ] || [ -e "$out/SHA256SUMS" ] || [ -z "$(ls -A "$out")" ] || die "$out exists, and is not a release" "name another folder"
[ "$(uname -sm)" = "Linux x86_64" ] || die "a release is built on Linux on amd64, because the confidential base needs that"
archs=(amd64)
if [[ " ${platforms[*]} " == *" linux-arm64 "* ]]; then
	archs+=(arm64)
	need_arm64
else
	scripts/setup.sh
fi
. scripts/package/version.sh

# The caller's settings for Go must not reach the programs.
export GOFLAGS="-buildvcs=false -trimpath -tags=grpcnotrace -gcflags=all=-dwarf=false" GOWORK=off GOAMD64=v1 GOARM64=v8.0 GOGC=400
GOTOOLCHAIN=go$(awk '$1 == "go" { print $2 }' go.mod)
export GOTOOLCHAIN
unset GOOS GOARCH GOEXPERIMENT GOFIPS140 CC "${!CGO_@}"

mkdir -p "$(dirname "$out")"
work=$(mktemp -d "$out.XXXXXX")
trap 'rm -rf "$work"' EXIT
bin=$work/bin files=$work/files
mkdir "$bin" "$files"

# build_form PLATFORM FILE SUMS builds a form that needs no C library. Only formd needs cgo.
build_form() {
	local download=github.com/formthefog/formation/cmd/internal/owner/conn/download
	CGO_ENABLED=0 GOOS=${1%-*} GOARCH=${1#*-} go build -o "$2" \
		-ldflags "-s -w -X main.version=$VERSION -X $download.linkedSums=$3 -X $download.linkedURL=$url" ./cmd/form
}
# list_sums prints NAME=SHA256, for each finished file.
list_sums() { (cd "$files" && sha256sum -- *) | awk '{ printf "%s=%s,", $2, $1 }'; }

for arch in "${archs[@]}"; do
	say "release $VERSION: the programs of a node on $arch"
	cc=gcc
	[ "$arch" = amd64 ] || cc=aarch64-linux-gnu-gcc
	GOARCH=$arch CGO_ENABLED=0 go build -ldflags '-s -w' -o "$bin/$arch/" ./cmd/form-guest ./cmd/form-guest-confidential
	# With cgo, the build ID depends on the path of the module cache.
	GOARCH=$arch CGO_ENABLED=1 CC=$cc go build -ldflags "-s -w -buildid= -X main.version=$VERSION" -o "$bin/$arch/" ./cmd/formd
	[ "$arch" = amd64 ] || build_form "linux-$arch" "$files/builder-linux-$arch" ""
done
build_form linux-amd64 "$bin/amd64/form" ""

say "release $VERSION: the bases"
bases=$(scripts/release/bases.sh "$bin/amd64" "$files" "${archs[@]}")

sums=$(list_sums)$(printf "formation_${VERSION}_%s.deb=," "${archs[@]}")form-linux-amd64=
for arch in "${archs[@]}"; do
	say "release $VERSION: the Debian package for $arch"
	build_form "linux-$arch" "$bin/$arch/form" "$sums"
	ARCH=$arch QEMU_LD_PREFIX=/usr/aarch64-linux-gnu scripts/package/build.sh "$bin/$arch" "$files" "$VERSION" >/dev/null
done

# The other programs send this one to a node that builds for them, so they need its hash.
say "release $VERSION: form-linux-amd64"
build_form linux-amd64 "$files/form-linux-amd64" "$(list_sums)"
sums=$(list_sums)
for platform in "${platforms[@]}"; do
	[ "$platform" != linux-amd64 ] || continue
	say "release $VERSION: form-$platform"
	build_form "$platform" "$files/form-$platform" "$sums"
done

{
	printf '%s\n' "version: $VERSION" "commit: $COMMIT" "SOURCE_DATE_EPOCH: $SOURCE_DATE_EPOCH" "RELEASE_URL: $url" "go: $GOTOOLCHAIN" "" "tools:"
	# A missing package makes dpkg-query fail after it has listed the others.
	dpkg-query -W -f '  ${Package} ${Version}\n' binutils "gcc-$(gcc -dumpversion)"{,-aarch64-linux-gnu} gzip libc6-dev libzstd1 mmdebstrap squashfs-tools || true
	printf '%s\n' "$bases"
} >"$files/BUILDINFO"
scripts/release/seal.sh "$files" "$VERSION" "$url"
rm -rf "$out"
mv "$files" "$out"
cat "$out/SHA256SUMS"
say "release $VERSION is in $out"
