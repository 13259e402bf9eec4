#!/usr/bin/env bash
# Stops the local swarm of scripts/up.sh by process ID, and removes its mounts and files.
. "$(dirname "$0")/env.sh"
. scripts/swarm.sh
[ -d "$DEMO" ] || exit 0

declare -A formds=()
if [ -f "$DEMO/pids" ]; then
	while read -r pid; do
		# The ID may have been reused, so check that it is still a formd of this swarm.
		if { mapfile -d '' args <"/proc/$pid/cmdline"; } 2>/dev/null && [[ "${args[*]}" == *"$DEMO/"* ]]; then
			formds[$pid]=1
		fi
	done <"$DEMO/pids"
fi
signal_and_wait 15 TERM "${!formds[@]}" || say "down: a formd did not stop; killing it"

# Shims and their QEMUs remain. Send SIGINT first, so that they remove their cgroups and sockets.
# SIGINT skips the guests' shutdown, which is fine because their disks are deleted below. Then kill
# the rest.
mapfile -t left < <(pids_of "$DEMO")
signal_and_wait 30 INT "${left[@]}" || true
mapfile -t left < <(pids_of "$DEMO")
signal_and_wait 10 KILL "${left[@]}" || true
mapfile -t left < <(pids_of "$DEMO")
[ ${#left[@]} -eq 0 ] || die "still running: ${left[*]}"

while read -r _ at _; do
	case $at in "$DEMO"/*) umount "$at" || die "$at is still mounted" ;; esac
done </proc/mounts
[ ! -f "$DEMO/sockets" ] || rm -rf "$(cat "$DEMO/sockets")"
rm -rf "$DEMO"
