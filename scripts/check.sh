#!/usr/bin/env bash
# Runs the static checks and the quick tests, which need no running swarm. The last line is
# `N passed, N failed, N skipped`. RACE=1 adds the race detector, as make test does.
. "$(dirname "$0")/env.sh"
. scripts/suites.sh

{ command -v go && [[ $(node --version) > v26 ]]; } >/dev/null 2>&1 || scripts/setup.sh check
start_counting "$CACHE/check"
check_source
if [ -n "${RACE:-}" ]; then
	in_background run_computing_tests
	run_raced_tests
	run_model_test
else
	export RAPID_CHECKS=${RAPID_CHECKS:-20} # a fifth of the cases that make test draws for each property
	mapfile -t packages < <(list_packages)
	run_tests quick -p $(($(nproc) + 4)) -parallel 4 -timeout 20m "${packages[@]}" # many tests only wait
fi
finish_counting
