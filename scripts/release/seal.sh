#!/usr/bin/env bash
# Adds install.sh and SHA256SUMS to a folder that has the other files of a release. The install
# script contains the hashes of the programs, so it need not trust the place that they come from.
#
#   scripts/release/seal.sh DIR VERSION [URL]
set -euo pipefail
export LC_ALL=C
script=$(<"$(dirname "$0")/install.sh.in")
cd "$1"
sums=$(sha256sum form-*)
script=${script//@VERSION@/"$2"}
script=${script//@URL@/"${3:-}"}
printf '%s\n' "${script//@SUMS@/"$sums"}" >install.sh
rm -f SHA256SUMS
sums=$(sha256sum -- *)
printf '%s\n' "$sums" >SHA256SUMS
chmod 644 ./*
chmod 755 form-* install.sh
