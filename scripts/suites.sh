# The parts of make check and make test. scripts/check.sh and scripts/test.sh source this file.
# shellcheck shell=bash

# A program that was built with -race would sleep for a second when it exits.
export GORACE="atexit_sleep_ms=0 ${GORACE:-}"
# With less garbage collection, go needs half the time to plan the tests, and the linker is faster too.
export GOGC=400
count=$CACHE/bin/testcount
failed=0
background_jobs=()

# These packages run without -race. They only compute, so -race would mostly slow them down;
# sim/live takes ten times as long with it. None of their tests waits for the real clock.
computing='/(sim|sim/(chance|des|gossip|live|record|regions|scenario)|crdt|crdt/(copyrules|lease|live|place|place/plan|place/plan/(explain|world)|reach|stmt)'
computing+='|fogvm/confidential/(attest|attest/tdx|custody)|internal/schedule|scripts/(archtest|modproxy|vet)'
computing+='|cmd/internal/(owner/project/compose|protocol/(chain|keystore|meshpeers)))$'

# The race detector makes these libraries ten times slower, and they only compute on their arguments.
race=(-race)
for package in crypto/internal/fips140/{edwards25519/...,nistec/...,mlkem,bigmod} crypto/ecdh \
	filippo.io/edwards25519/... golang.org/x/crypto/{scrypt,blake2s} regexp/...; do
	race+=("-gcflags=$package=-dwarf=false -race=false")
done
# They would allocate through Go's fast paths for small sizes, which the detector does not see. It would then
# take reused memory for a race.
race_experiment=nosizespecializedmalloc

# start_counting DIR empties the folder for the results.
start_counting() {
	events=$1
	rm -rf "$events"
	mkdir -p "$events"
	go build -o "$count" ./scripts/testcount
}

# finish_counting waits for the background jobs, prints the summary and exits.
finish_counting() {
	local job
	for job in "${background_jobs[@]}"; do wait "$job" || failed=1; done
	"$count" sum "$events"/*.json || failed=1
	exit $failed
}

# step NAME COMMAND... runs a command as one test.
step() { "$count" step "$events/steps.json" "$@" || failed=1; }

# run_tests NAME ARGS... runs go test. Its own vet would repeat a part of check_source. The tests keep the
# usual garbage collection, because some measure their memory.
run_tests() {
	local experiment=
	[[ " $* " != *" -race "* ]] || experiment=$race_experiment
	GOEXPERIMENT=$experiment "$count" go "$events/$1.json" -vet=off '-exec=env -u GOGC -u GOEXPERIMENT' "${@:2}" || failed=1
}

# in_background FUNCTION starts the function with the lowest priority, so that it uses the CPU while tests wait,
# and does not make them miss a deadline. finish_counting waits for it, and fails if it has failed.
in_background() {
	(
		trap - INT # a background job would ignore Ctrl-C
		renice -n 19 -p "$BASHPID" >/dev/null
		"$1"
		exit $failed
	) &
	background_jobs+=($!)
}

# run_computing_tests runs the packages that only compute. They keep the larger GOGC.
run_computing_tests() {
	local packages limit=90m
	[ -z "${FORMATION_ALL:-}" ] || limit=5h # they get hardly any CPU while a release's other tests run
	mapfile -t packages < <(go list ./... | grep -E "$computing")
	run_tests computing -exec=env -timeout $limit "${packages[@]}"
	# One short run of sim/live still finds races in the code that drives its hosts.
	run_tests hosts "${race[@]}" -timeout 30m -run '^TestPlayReportsViolations$' ./sim/live
}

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

# install_web_tools installs the linter, the type checker and axe-core for the console, and E2B's SDK, unless their
# locks are unchanged.
install_web_tools() {
	local web
	for web in cmd/internal/owner/front/console/web cmd/internal/rig/e2e/testdata/e2b; do
		cmp -s $web/package-lock.json $web/node_modules/installed-lock.json && continue
		npm ci --prefix $web --ignore-scripts --no-audit --no-fund && cp $web/package-lock.json $web/node_modules/installed-lock.json || return
	done
}
export -f install_web_tools

# check_source runs the static checks. It returns while staticcheck still runs.
check_source() {
	go build -o "$CACHE/bin/vet" ./scripts/vet
	step gofmt bash -euo pipefail -c unformatted
	step console-script bash -c 'install_web_tools && npm run --silent --prefix cmd/internal/owner/front/console/web check'
	step sandbox-script npm run --silent --prefix cmd/internal/rig/e2e/testdata/e2b check
	step tidy go mod tidy -diff
	step vet go vet -tags e2e,grpcnotrace -vettool="$CACHE/bin/vet" ./...
	in_background run_staticcheck
}

run_staticcheck() {
	local goversion staticcheck
	# staticcheck must be built by the Go that go.mod names, or it cannot read its export data.
	goversion=$(go env GOVERSION)
	staticcheck=$CACHE/bin/staticcheck-0.8.2-$goversion
	if [ ! -x "$staticcheck" ]; then
		say "check: building staticcheck (once)"
		GOTOOLCHAIN=$goversion GOBIN=$CACHE/bin go install honnef.co/go/tools/cmd/staticcheck@v0.8.2
		mv "$CACHE/bin/staticcheck" "$staticcheck"
	fi
	step staticcheck "$staticcheck" -tags e2e,grpcnotrace ./...
}

# list_packages prints the longest packages first, so that none of them ends long after the others.
list_packages() { go list ./cmd/form ./cmd/internal/node/replicas/reconcile ./fogvm/build ./fogvm/vmhost ./cmd/formd ./...; }

# run_raced_tests runs the packages that do not only compute. They are compiled first, so that no
# compiler makes a test miss a deadline.
run_raced_tests() {
	local packages options=("${race[@]}" -parallel 4 -skip '^TestModel$')
	mapfile -t packages < <(list_packages | grep -Ev "$computing")
	step compile-with-race env GOEXPERIMENT=$race_experiment go list "${race[@]}" -export -test -deps -f '{{""}}' "${packages[@]}"
	if [ -z "${FORMATION_ALL:-}" ]; then
		run_tests raced "${options[@]}" -p $(($(nproc) + 2)) -timeout 40m "${packages[@]}" # the quick tests wait much of the time
		return
	fi
	# Some slow tests measure speed, and need a core. Whole nodes with the detector miss their deadlines beside any VM.
	run_tests raced-nodes "${options[@]}" -timeout 3h ./cmd/formd
	mapfile -t packages < <(printf '%s\n' "${packages[@]}" | grep -v '/cmd/formd$')
	run_tests raced "${options[@]}" -p "$(nproc)" -timeout 3h "${packages[@]}"
}

# The model test only computes, so -race would leave it a tenth of its sequences.
run_model_test() { FORMATION_SLOW=1 run_tests model -timeout 40m -run '^TestModel$' ./cmd/formd; }

# These tests start whole nodes, and together use gossip, copies, backups, the ingress and the mesh.
raced_nodes='^Test(ShipKillReturn|DataSurvivesTheDeathAndTheDrainOfItsNode|ScheduledBackupsInAFolder|Ingress|NodesOnTheMesh)$'

# run_slow_tests runs the tests that run_raced_tests has skipped for make test. The race detector would
# make them several times slower, so only a few have it. In make test-all, all have it.
run_slow_tests() {
	local left
	run_tests raced-nodes "${race[@]}" -parallel 4 -timeout 20m -run "$raced_nodes" ./cmd/formd
	mapfile -t left < <("$count" left "$events"/raced*.json)
	if [ ${#left[@]} = 0 ]; then
		failed=1 # testcount has said why
		return
	fi
	run_tests slow -p "$(nproc)" -parallel 4 -timeout 40m -run "${left[@]}"
}

# run_many_tests runs the tests of those files that make hundreds of runs for a release; see testtier.Many.
run_many_tests() {
	local files packages tests
	mapfile -t files < <(grep -rlE --include='*_test.go' 'testtier\.(Need)?Many\(' ./*/)
	mapfile -t packages < <(dirname "${files[@]}" | sort -u)
	tests=$(sed -nE 's/^func (Test\w+)\(t .*/\1/p' "${files[@]}" | paste -sd '|')
	run_tests many -p "$(nproc)" -timeout 1h -run "^($tests)\$" "${packages[@]}"
}
