#!/usr/bin/env bash
# Checks that `go install …/cmd/form@VERSION` works without a checkout. It packs the checkout as a
# release, serves that from a folder, and installs the three programs into DIR.
#
#   scripts/install.sh DIR
. "$(dirname "$0")/env.sh"
dir=$(realpath -m "${1:?a folder for the programs}")
version=v0.0.0-checkout.$$
module=$(go list -m)
modules=$(go env GOMODCACHE)
proxy=$(mktemp -d "${TMPDIR:-/tmp}/formation-proxy.XXXXXX")
finish() {
	rm -rf "$proxy"
	# Module caches are read-only.
	for left in "$modules/$module@$version" "$modules/cache/download/$module/@v/$version".*; do
		[ ! -e "$left" ] || { chmod -R u+w "$left" && rm -rf "$left"; }
	done
}
trap finish EXIT
go run ./scripts/modproxy "$proxy" "$version"
cd "$proxy" # outside the checkout, like a user
GOBIN=$dir GOPROXY="file://$proxy,$(go env GOPROXY)" GONOSUMDB=$module \
	go install "$module/cmd/form@$version" "$module/cmd/formd@$version" "$module/cmd/form-guest@$version"
CGO_ENABLED=0 GOBIN=$dir GOPROXY="file://$proxy,$(go env GOPROXY)" GONOSUMDB=$module \
	go install "$module/cmd/form-guest-confidential@$version"
"$dir/form" version >&2
echo "install: ok"
