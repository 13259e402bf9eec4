#!/usr/bin/env bash
# Sets up and runs make check with the slow tests, then the end-to-end tests on real VMs. The last
# line is `N passed, N failed, N skipped`. FORMATION_ALL=1 adds the tests that only a release needs.
#
#   scripts/test.sh            both
#   scripts/test.sh e2e        the end-to-end tests alone
. "$(dirname "$0")/env.sh"
. scripts/suites.sh
exec </dev/null

only=${1:-}
all=${FORMATION_ALL:-}
e2e_limit=55m
[ -z "$all" ] || e2e_limit=3h
scripts/setup.sh test
start_counting "$CACHE/test"

step build make -s build
if [ -z "$only" ]; then
	export FORMATION_SLOW=1
	# The npm registry is slow, so download in the background until the tests need the result.
	car=store/testdata/car-js fetching=
	if [ ! -d $car/node_modules/@ipld/car ]; then
		"$count" step "$events/npm.json" npm npm ci --prefix $car --ignore-scripts --no-audit --no-fund &
		fetching=$!
	fi
	check_source
	start_computing_tests
fi
step base scripts/base.sh
if [ -n "$all" ]; then
	step confidential-base scripts/confidential-base.sh
	export FORMATION_CONFIDENTIAL_BASE=$CACHE/confidential-base.car FORMATION_CONFIDENTIAL_FILES=$CACHE/confidential
fi
if [ -z "$only" ]; then
	if [ -n "$all" ]; then
		# These two steps compile much of the code once more. For every change, the tests in
		# scripts/archtest and scripts/modproxy look for what would make them fail.
		step form-without-cgo env CGO_ENABLED=0 GOOS=darwin GOARCH=arm64 go vet ./cmd/form
		step go-install scripts/install.sh "$CACHE/installed"
		# Twenty transfers of 256 MiB are too slow with -race, which checks shorter transfers below.
		run_tests transfers -timeout 20m -run '^TestTransfersAreComplete$' ./p2p/exchange
	fi
	step secrets scripts/secrets.sh
	fixtures=$CACHE/fixtures
	step fixtures scripts/fixtures.sh "$fixtures"
	step resolved scripts/resolved.sh "$CACHE/resolved"
	step s3-server scripts/s3-server.sh
	[ -z "$fetching" ] || wait "$fetching" || failed=1
	FORMATION_S3_SERVER=$(scripts/s3-server.sh || true) FORMATION_RESOLVED=$CACHE/resolved FORMATION_VM_BASE=$fixtures/vm FORMATION_STORE=$fixtures/store \
		FORMATION_BASE=$(cat "$CACHE/base.cid") FORMATION_BASE_CAR=$BASE_CAR run_unit_tests
	rm -rf "$fixtures"
fi
[ -z "$only" ] || step web-tools bash -c install_web_tools
step servers scripts/servers.sh "$CACHE/servers" ${all:+bare}
if [ -n "$all" ]; then
	# A release for one platform, with the bases that are built already.
	mkdir -p "$CACHE/release-bases"
	ln -sf "$BASE_CAR" "$CACHE/release-bases/base-debian12-amd64.car"
	ln -sf "$FORMATION_CONFIDENTIAL_BASE" "$CACHE/release-bases/base-debian12-confidential-amd64.car"
	step release env BASES="$CACHE/release-bases" PLATFORMS=linux-amd64 scripts/release/build.sh "$CACHE/release"
	FORMATION_BIN=$ROOT/bin FORMATION_RELEASE=$CACHE/release FORMATION_SERVERS=$CACHE/servers \
		run_tests four-steps -tags e2e,grpcnotrace -run '^TestFourStepsToASite$' -count 1 -timeout 30m ./internal/testing/e2e/servers
fi
# These tests run the programs in bin/, so -race would check little more than the tests themselves.
FORMATION_BIN=$ROOT/bin FORMATION_BASE=$BASE_CAR FORMATION_RESOLVED=$CACHE/resolved FORMATION_SERVERS=$CACHE/servers \
	run_tests e2e -tags e2e,grpcnotrace -run '^TestE2E' -count 1 ${all:+"${race[@]}"} -parallel 4 -timeout "$e2e_limit" ./internal/testing/e2e/...
finish_counting
