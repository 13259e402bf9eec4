#!/usr/bin/env bash
# Starts two nodes and searches for secrets where other users can read them: in the logs of this
# checkout and its cache, and on the swarm's command lines.
. "$(dirname "$0")/env.sh"
. scripts/swarm.sh
scanner=$CACHE/bin/secrets
go build -o "$scanner" ./scripts/secrets
NODES=2 scripts/up.sh
trap scripts/down.sh EXIT
mapfile -t places < <(find "$CACHE" "$DEMO" -name '*.log' -type f -not -path "$CACHE/test/*")
mapfile -t pids < <(pids_of "$DEMO")
[ ${#pids[@]} -ge 2 ] || die "the swarm has ${#pids[@]} processes"
for pid in "${pids[@]}"; do places+=("/proc/$pid/cmdline"); done
# These files contain secrets, so only their owner may read them.
for file in "$DEMO/env" "$DEMO/kit.env" "$DEMO/ticket"; do
	[ "$(stat -c %a "$file")" = 600 ] || die "others may read $file"
done
"$scanner" -known "$DEMO/ticket" "${places[@]}" || die "others may read a secret there"
echo "secrets: none in ${#places[@]} places"
