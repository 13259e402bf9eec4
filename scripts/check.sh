#!/usr/bin/env bash
# Runs the static checks and the unit tests, which need no running swarm.
#
#   scripts/check.sh           run all, and print the number of passed and failed tests
#   EVENTS=DIR …               write the test events to DIR; the caller counts them
. "$(dirname "$0")/env.sh"

command -v go >/dev/null || scripts/setup.sh
events=${EVENTS:-$CACHE/check}
mkdir -p "$events"
[ -n "${EVENTS:-}" ] || rm -f "$events"/*.json
count=$CACHE/bin/testcount
go build -o "$count" ./scripts/testcount

# staticcheck must be built by the Go that go.mod names, or it cannot read its
# export data.
goversion=$(go env GOVERSION)
staticcheck=$CACHE/bin/staticcheck-0.8.2-$goversion
if [ ! -x "$staticcheck" ]; then
	say "check: building staticcheck (once)"
	GOTOOLCHAIN=$goversion GOFLAGS= GOBIN=$CACHE/bin go install honnef.co/go/tools/cmd/staticcheck@v0.8.2
	mv "$CACHE/bin/staticcheck" "$staticcheck"
fi

typednil=$CACHE/bin/typednil
go build -o "$typednil" ./scripts/typednil

unformatted() {
	local files
	files=$(find . -path './.?*' -prune -o -name node_modules -prune -o -name '*.go' -print | xargs gofmt -l)
	[ -z "$files" ] || {
		echo "gofmt -w these:"
		echo "$files"
		return 1
	}
}
export -f unformatted

failed=0
step() { "$count" step "$events/steps.json" "$@" || failed=1; }
step gofmt bash -euo pipefail -c unformatted
step tidy go mod tidy -diff
step vet go vet -tags e2e ./...
step typednil go vet -tags e2e -vettool="$typednil" ./...
step staticcheck "$staticcheck" -tags e2e ./...
# These packages run without -race. The simulator and the planner use one goroutine, so -race would
# only slow them down. sim/live takes ten times as long with it.
single='/(sim|sim/(chance|des|gossip|live|regions|scenario)|crdt/place/plan)$'
mapfile -t packages < <(go list ./... | grep -Ev "$single")
mapfile -t pure < <(go list ./... | grep -E "$single")
"$count" go "$events/unit.json" -race -timeout 20m "${packages[@]}" || failed=1
"$count" go "$events/sim.json" -timeout 20m "${pure[@]}" || failed=1
# One short run of sim/live still finds races in the code that drives its hosts.
"$count" go "$events/hosts.json" -race -timeout 5m -run '^TestPlayReportsViolations$' ./sim/live || failed=1
# Twenty transfers of 256 MiB are too slow with -race, which checks shorter transfers above.
[ -z "${FORMATION_SLOW:-}" ] ||
	"$count" go "$events/transfers.json" -timeout 20m -run '^TestTransfersAreComplete$' ./p2p/exchange || failed=1

[ -n "${EVENTS:-}" ] || "$count" sum "$events"/*.json || failed=1
exit $failed
