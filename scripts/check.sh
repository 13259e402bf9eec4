#!/usr/bin/env bash
# Runs the static checks and the quick tests, which need no running swarm. The last line is
# `N passed, N failed, N skipped`.
. "$(dirname "$0")/env.sh"
. scripts/suites.sh

{ command -v go && command -v npm; } >/dev/null || scripts/setup.sh check
start_counting "$CACHE/check"
check_source
start_computing_tests
run_unit_tests
finish_counting
