#!/usr/bin/env bash
# Builds the programs of a released commit from the repository's history, once, and prints their folder:
#
#   scripts/released.sh COMMIT
. "$(dirname "$0")/env.sh"
commit=${1:?a commit}
dir=$CACHE/released/$commit
mkdir -p "$CACHE/released"
exec 9>"$dir.lock" # parallel tests ask for the same commit
flock 9
if [ ! -d "$dir" ]; then
	work=$(mktemp -d) # not below the checkout, where the checks would find its source
	trap 'rm -rf "$work"' EXIT
	git archive "$commit" | tar -C "$work" -xf -
	make -s -C "$work" build VERSION="$commit" >&2
	rm -rf "$dir.part"
	mv "$work/bin" "$dir.part"
	mv "$dir.part" "$dir"
fi
echo "$dir"
