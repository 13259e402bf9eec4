#!/usr/bin/env bash
# Installs missing packages, builds the programs and builds the base image. On a new machine that
# takes minutes, so independent steps run in parallel:
#
#   modules are fetched, assemble is compiled | QEMU, a C compiler and the rest are installed
#   the three programs are compiled           | assemble makes the base's files
#
# If nothing is missing, the script returns quickly.
. "$(dirname "$0")/env.sh"
if have_base; then
	scripts/setup.sh
	make -s build
	exit 0
fi

trap 'jobs=$(jobs -p); [ -z "$jobs" ] || kill $jobs 2>/dev/null || true' EXIT

scripts/setup.sh <&0 & # with the terminal, as sudo may ask for a password
installing=$!
if ! command -v go >/dev/null; then
	wait "$installing" || die "set-up failed"
	installing=
fi
# Go fetches as many modules at once as it has threads.
GOMAXPROCS=8 CGO_ENABLED=1 go list -deps ./cmd/form ./cmd/formd ./cmd/form-guest ./cmd/form-guest-confidential >/dev/null 2>"$CACHE/modules.log" &
fetching=$!
# apt and the base are long sequential jobs, so the compiler gets a lower priority.
compile() { nice make -s "$@" 2> >(grep -v '^go: downloading' >&2); }
compile assemble OUT="$CACHE/bin/assemble"
[ -z "$installing" ] || wait "$installing" || die "set-up failed"

parts=$CACHE/assembled
rm -rf "$parts"
mkdir -m 700 "$parts"
say "base: building debian:12 from the Debian archive, while the programs are compiled"
"$CACHE/bin/assemble" "$parts" >"$CACHE/assemble.log" 2>&1 &
assembling=$!
wait "$fetching" || {
	tail -n 20 "$CACHE/modules.log" >&2
	die "fetching Go modules failed" "the whole log is $CACHE/modules.log"
}
compile build
wait "$assembling" || {
	tail -n 20 "$CACHE/assemble.log" >&2
	die "building the base failed" "the whole log is $CACHE/assemble.log"
}
scripts/base.sh >/dev/null
