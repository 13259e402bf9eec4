#!/usr/bin/env bash
# Prints `bench: NAME VALUE UNIT (target TARGET) ok|short` for each figure that matches the regexp
# BENCH. A missed target does not fail the script.
. "$(dirname "$0")/env.sh"
scripts/setup.sh bench
make -s build
scripts/base.sh >&2
CGO_ENABLED=0 go build -o "$CACHE/bin/bench" ./cmd/internal/rig/bench
export FORMATION_BIN=$ROOT/bin FORMATION_BASE=$BASE_CAR
exec "$CACHE/bin/bench" -run "${BENCH:-.}"
