#!/usr/bin/env bash
# Sets up and runs the static checks, the quick and the slow tests, and the end-to-end tests on real VMs.
# The last line is `N passed, N failed, N skipped`. FORMATION_ALL=1 adds the tests that only a release needs.
#
#   scripts/test.sh            all parts
#   scripts/test.sh PART...    some of: source, packages, e2e; with FORMATION_ALL=1 also release, servers, apps and kills
. "$(dirname "$0")/env.sh"
. scripts/suites.sh
exec </dev/null

all=${FORMATION_ALL:-}
[ -n "$all" ] || export FORMATION_TEST_FIXED_ADDRESSES=1 # emulated guests run faster; see CONTRIBUTING.md
known="source packages ${all:+release servers }e2e${all:+ apps kills}"
parts=${*:-$known}
for part in $parts; do
	[[ " $known " == *" $part "* ]] || die "there is no part $part" "choose among: $known"
done
wants() { [[ " $parts " == *" $1 "* ]]; }

# check_machine refuses at once what the tests for a release would otherwise miss only after hours.
check_machine() {
	if wants e2e && ! command -v "${FORMATION_IPFS:-ipfs}" >/dev/null; then
		die "the part e2e needs kubo, and there is no program ${FORMATION_IPFS:-ipfs}" \
			"get it with: micromamba create -y -p /tmp/kubo -c conda-forge kubo" "then set FORMATION_IPFS=/tmp/kubo/bin/ipfs"
	fi
	if wants packages || wants release || wants servers; then need_arm64; fi
}

# prepare builds and fetches what the slow tests need, and names it in their variables.
prepare() {
	step base scripts/base.sh
	step confidential-base scripts/confidential-base.sh
	step resolved scripts/resolved.sh "$CACHE/resolved"
	export FORMATION_BIN=$ROOT/bin FORMATION_BASE_CAR=$BASE_CAR FORMATION_RESOLVED=$CACHE/resolved FORMATION_SERVERS=$CACHE/servers \
		FORMATION_CONFIDENTIAL_BASE=$CACHE/confidential-base.car FORMATION_CONFIDENTIAL_FILES=$CACHE/confidential
}

# with_fixtures COMMAND... runs a command with the slow tests of packages turned on.
with_fixtures() {
	step fixtures scripts/fixtures.sh "$CACHE/fixtures"
	step s3-server scripts/s3-server.sh
	FORMATION_SLOW=1 FORMATION_S3_SERVER=$(scripts/s3-server.sh || true) FORMATION_BASE=$(cat "$CACHE/base.cid") \
		FORMATION_VM_BASE=$CACHE/fixtures/vm FORMATION_STORE=$CACHE/fixtures/store "$@"
}

# build_release makes one for Linux, with the bases that are built already.
build_release() {
	mkdir -p "$CACHE/release-bases"
	ln -sf "$BASE_CAR" "$CACHE/release-bases/base-debian12-amd64.car"
	ln -sf "$FORMATION_CONFIDENTIAL_BASE" "$CACHE/release-bases/base-debian12-confidential-amd64.car"
	rm -rf "$CACHE/release" # after a failure, the tests must not use an older one
	step release env BASES="$CACHE/release-bases" PLATFORMS="linux-amd64 linux-arm64" scripts/release/build.sh "$CACHE/release"
	[ -d "$CACHE/release" ] || return
	cp "$CACHE"/release/base-debian{13-amd64,12-arm64,13-arm64}.car "$CACHE/release-bases/" || failed=1
	export FORMATION_BASE_13=$CACHE/release/base-debian13-amd64.car
}

test_release() {
	# These two steps compile much of the code once more. For every change, the tests in
	# scripts/archtest and scripts/modproxy look for what would make them fail.
	step form-without-cgo env CGO_ENABLED=0 GOOS=darwin GOARCH=arm64 go vet ./cmd/form
	step go-install scripts/install.sh "$CACHE/installed"
	step bare-servers scripts/servers.sh "$FORMATION_SERVERS" bare
	FORMATION_RELEASE=$CACHE/release \
		run_tests four-steps -tags e2e,grpcnotrace -run '^TestFourStepsToASite$' -count 1 -timeout 30m ./cmd/internal/rig/e2e/servers
}

test_servers() {
	step servers scripts/servers.sh "$FORMATION_SERVERS"
	export FORMATION_SUITES=${SUITES:-bookworm trixie}
	for suite in $FORMATION_SUITES bookworm-arm64; do step "image-$suite" scripts/server-image.sh "$FORMATION_SERVERS/$suite" "$suite"; done
	step image-docker scripts/server-image.sh "$FORMATION_SERVERS/bookworm-docker" bookworm-docker "$CACHE"/release/formation_*_amd64.deb
	FORMATION_RELEASE=$CACHE/release \
		run_tests servers -tags e2e,grpcnotrace -run '^TestServers' -count 1 -timeout 4h ./cmd/internal/rig/e2e/servers
}

# For a release, these end-to-end tests take as long as all others together, so they are parts of their own.
app_tests='^TestE2E(Apps|Programs)$'
kill_tests='^TestE2E(CopiesOf.*|SiteSurvivesEveryFault)$'

# run_end_to_end NAME ARGS... runs the end-to-end tests that the arguments select.
run_end_to_end() {
	local options=(-parallel 4 -timeout 55m)
	# A release's tests build and boot for minutes, and time out without a core each. They run the programs in bin/,
	# so -race checks little more than the tests themselves.
	[ -z "$all" ] || options=("${race[@]}" -p 1 -parallel $(($(nproc) < 4 ? $(nproc) : 4)) -timeout 4h)
	FORMATION_BASE=$BASE_CAR run_tests "$1" -tags e2e,grpcnotrace -count 1 "${options[@]}" "${@:2}" ./cmd/internal/rig/e2e/...
}

test_end_to_end() {
	local others= timed='^TestE2EConsoleAtScale$' # for a release it must meet its times, so nothing may run beside it
	step web-tools bash -c install_web_tools
	step servers scripts/servers.sh "$FORMATION_SERVERS"
	if [ -n "$all" ]; then
		FORMATION_BASE=$BASE_CAR run_tests timed -tags e2e,grpcnotrace -run "$timed" -count 1 ./cmd/internal/rig/e2e
		others="$timed|$app_tests|$kill_tests"
	fi
	run_end_to_end e2e -run '^TestE2E' -skip "$others"
}

scripts/setup.sh test
[ -z "$all" ] || check_machine
start_counting "$CACHE/test"
step build make -s build
if wants source; then check_source; fi
if wants packages; then
	car=store/testdata/car-js
	[ -d $car/node_modules/@ipld/car ] || step npm npm ci --prefix $car --ignore-scripts --no-audit --no-fund
	FORMATION_SLOW=1 in_background run_computing_tests
	[ -n "$all" ] || run_raced_tests # before any variable turns a slow test on
	run_model_test
fi
if [ "$parts" != source ]; then prepare; fi
if wants packages; then
	step secrets scripts/secrets.sh
	if [ -n "$all" ]; then with_fixtures run_raced_tests; else with_fixtures run_slow_tests; fi
	[ -z "$all" ] || run_many_tests
fi
if { wants release || wants servers; } && build_release; then
	if wants release; then test_release; fi
	if wants servers; then test_servers; fi
fi
if wants e2e; then test_end_to_end; fi
if wants apps; then run_end_to_end apps -run "$app_tests"; fi
if wants kills; then run_end_to_end kills -run "$kill_tests"; fi
finish_counting
