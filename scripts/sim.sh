#!/usr/bin/env bash
# Runs every simulator scenario once, or only SCENARIO=NAME. SEED=N repeats a run. The script stops
# at the first failing scenario and prints the command that replays it. With SEEDS=N it runs seeds 0
# to N-1 of each scenario on all cores, continues after failures, and prints a table: scenario,
# seeds, failures, CPU seconds.
. "$(dirname "$0")/env.sh"

mkdir -p bin
CGO_ENABLED=0 go build -o bin/ ./cmd/form
names=${SCENARIO:-$(bin/form sim list | cut -d' ' -f1)}
if [[ -z ${SEEDS:-} ]]; then
	for name in $names; do
		say "sim: $name"
		bin/form sim run "$name" ${SEED:+--seed "$SEED"}
	done
	exit
fi

# run_seed SCENARIO SEED prints the scenario, 1 if it failed or else 0, and its CPU time.
run_seed() {
	local TIMEFORMAT=%U out bad=0 took
	out=$(mktemp)
	took=$( { time bin/form sim run "$1" --seed "$2" --once --no-shrink >"$out" 2>&1; } 2>&1) || bad=1
	[[ $bad == 0 ]] || { echo "$1 seed $2"; cat "$out"; } >&2
	rm -f "$out"
	echo "$1 $bad ${took##*$'\n'}"
}
export -f run_seed
for name in $names; do
	seq 0 $((SEEDS - 1)) | sed "s/^/$name /"
done | xargs -P "$(nproc)" -L 1 bash -c 'run_seed "$0" "$1"' | awk '
	{ n[$1]++; bad[$1] += $2; t[$1] += $3; all += $2 }
	END {
		for (s in n) printf "%-24s %5d seeds %4d failed %8.1f s\n", s, n[s], bad[s], t[s] | "sort"
		close("sort")
		exit all > 0
	}'
