#!/usr/bin/env bash
# Runs each fuzz target for FUZZTIME (default 30s). Go saves failing inputs in the package's
# testdata/fuzz; commit them with the fix. KEEP=N also saves N other new inputs there.
. "$(dirname "$0")/env.sh"
failed=0
found=0
while IFS=: read -r file func; do
	found=1
	dir=$(dirname "$file")
	say "fuzz: $dir $func"
	# By default Go spends up to a minute minimizing each input.
	go test -run '^$' -fuzz "^$func\$" -fuzztime "${FUZZTIME:-30s}" -fuzzminimizetime 2s "$dir" || failed=1
	[ -z "${KEEP:-}" ] || scripts/corpus.sh "$dir" "$func" "$KEEP"
done < <(grep -roHE --include='*_test.go' --exclude-dir='.?*' '^func Fuzz[A-Za-z0-9_]+' . | sed 's/:func /:/' | sort)
[ "$found" = 1 ] || die "no fuzz target found"
exit $failed
