#!/usr/bin/env bash
# Sets up and runs every test tier that fits in CI: make check with the slow tests, then the
# end-to-end tests on real VMs. The last line is `N passed, N failed, N skipped`.
#
#   scripts/test.sh            all
#   scripts/test.sh e2e        the end-to-end tests alone
. "$(dirname "$0")/env.sh"
exec </dev/null

only=${1:-}
scripts/setup.sh test
events=$CACHE/test
rm -rf "$events"
mkdir -p "$events"
count=$CACHE/bin/testcount
go build -o "$count" ./scripts/testcount

failed=0
step() { "$count" step "$events/steps.json" "$@" || failed=1; }

step build make -s build
step base scripts/base.sh
if [ -z "$only" ]; then
	# The npm registry is slow, so download in the background until the checks need the result.
	car=store/testdata/car-js fetching=
	if [ ! -d $car/node_modules/@ipld/car ]; then
		"$count" step "$events/npm.json" npm npm ci --prefix $car --ignore-scripts --no-audit --no-fund &
		fetching=$!
	fi
	# form needs neither cgo nor Linux.
	step form-without-cgo env CGO_ENABLED=0 GOOS=darwin GOARCH=arm64 go vet ./cmd/form
	step go-install scripts/install.sh "$CACHE/installed"
	step secrets scripts/secrets.sh
	fixtures=$CACHE/fixtures
	step fixtures scripts/fixtures.sh "$fixtures"
	step resolved scripts/resolved.sh "$CACHE/resolved"
	[ -z "$fetching" ] || wait "$fetching" || failed=1
	FORMATION_RESOLVED=$CACHE/resolved FORMATION_SLOW=1 EVENTS=$events FORMATION_VM_BASE=$fixtures/vm \
		FORMATION_STORE=$fixtures/store FORMATION_BASE=$(cat "$CACHE/base.cid") scripts/check.sh || failed=1
	rm -rf "$fixtures"
fi
FORMATION_BIN=$ROOT/bin FORMATION_BASE=$BASE_CAR \
	"$count" go "$events/e2e.json" -tags e2e -run '^TestE2E' -count 1 -race -parallel 4 -timeout 55m ./cmd/form/... || failed=1

"$count" sum "$events"/*.json || failed=1
exit $failed
