#!/usr/bin/env bash
# Shows Formation on one machine. It sets up, starts three nodes, ships the README's example and
# queries its replicas. Then it writes a file in one, kills its node, and reads the file when the
# replica is back on another node. It stops everything at the end, unless KEEP=1.
. "$(dirname "$0")/env.sh"
. scripts/swarm.sh

steps=()
step=start
begin=$(now)
start_of_step=$begin
next_step() {
	local end
	end=$(since "$start_of_step")
	[ "$step" = start ] || steps+=("$(printf '%8s s  %s' "$end" "$step")")
	step=$1
	start_of_step=$(now)
	[ -z "$1" ] || say "demo: $1"
}

done=0
finish() {
	local code=$?
	if [ "$done" != 1 ]; then
		mkdir -p "$CACHE/failed"
		cp "$DEMO"/*.log "$CACHE/failed/" 2>/dev/null || true
		say "demo: failed at: $step"
		say "demo: logs are in $CACHE/failed"
		[ -n "${KEEP:-}" ] || scripts/down.sh
		exit $((code == 0 ? 1 : code))
	fi
}
trap finish EXIT
trap 'exit 130' INT TERM

next_step "set-up"
# The demo needs no optimised programs, but uses those of an earlier make build. The tag netgo marks
# programs from an earlier demo (QUICK in the Makefile).
if [[ ! -x bin/form || $(go version -m bin/form) == *netgo* ]]; then
	say "demo: the programs are compiled without optimisation; make build optimises them"
	export QUICK=1
fi
scripts/prepare.sh

next_step "start three nodes"
say "demo: these nodes wait 3 s before they replace a dead one; the default is 10 s"
# The demo is too short for templates to pay off.
[ -n "${KEEP:-}" ] || export VM_TEMPLATES=off
NODES=3 PREPARED=1 TAKEOVER_DELAY=3s scripts/up.sh
. "$DEMO/env"
. "$DEMO/kit.env"
form=$ROOT/bin/form

next_step "build docs/examples/hello-server"
copy_example "$DEMO/hello-server"
# Show the build steps; apt's output goes only to the log.
pack=$("$form" pack build "$DEMO/hello-server" 2> >(tee "$DEMO/build.log" | grep --line-buffered '^\[\|^built\|^error\|^hint' >&2) | tail -n 1)
say "demo: formpack $pack"

next_step "ship two replicas, with copies of their disks"
instance=$("$form" pack ship "$pack" --replicas 2 --replicate sync --wait=all --timeout 5m | tail -n 1)
say "demo: instance $instance"

# replicas prints "SLOT NODE PHASE READY_AT" for each replica. It relies on form printing one JSON
# field per line.
replicas() {
	"$form" --json inspect "$instance" | awk -F'"' '
		/"replicas": \[/ { inside = 1 }
		!inside { next }
		/^ *"copies": \[$/ { in_copies = 1 } # these name nodes too
		in_copies { if (/^ *\]/) in_copies = 0; next }
		/^ *\]/ { inside = 0 } # and so do later fields
		/^ *"node":/ { node = $4 }
		/^ *"slot":/ { slot = $3; gsub(/[^0-9]/, "", slot) }
		/^ *"phase":/ { phase = $4 }
		/^ *"ready_at":/ { ready = $4 }
		/^ *\}/ { if (node != "") print slot, node, phase, (ready == "" ? "-" : ready); node = slot = phase = ready = "" }'
}
# fetch_page SLOT prints the response of the replica's web server, fetched through its host.
fetch_page() {
	printf 'GET / HTTP/1.0\r\n\r\n' | timeout 60 "$form" proxy "hello-server/$1" 8080 | tr -d '\r' | tail -n 1
}
show_answers() {
	local slot node phase ready text pid asking=()
	while read -r slot node phase ready; do
		(
			text=$(fetch_page "$slot")
			case $text in hello\ from\ *) ;; *) die "replica $slot on $node answered: $text" ;; esac
			say "demo: replica $slot on $node: $text"
		) &
		asking+=($!)
	done < <(replicas)
	for pid in "${asking[@]}"; do wait "$pid"; done
}

next_step "ask each replica"
[ "$(replicas | wc -l)" = 2 ] || die "expected two replicas, found: $(replicas)"
show_answers

next_step "write a file, and kill its node"
victim=
for n in 2 3; do
	peer=FORM_PEER_$n
	[[ $(replicas) != *" ${!peer##*/} "* ]] || victim=$n
done
[ -n "$victim" ] || die "no replica on nodes 2 and 3"
peer=FORM_PEER_$victim
dead=${!peer##*/}
slot=$(replicas | awk -v dead="$dead" '$2 == dead { print $1 }')
in_replica() { "$form" exec -u root "hello-server/$slot" -- sh -c "$1" </dev/null; }
copies_in_step() { [ "$("$form" --json inspect "$instance" | grep -c '"state": "behind"\|"state": "catching-up"')" = 0 ]; }
poll 60 copies_in_step || die "the copies are not in step: $("$form" status hello-server 2>&1)"
note="written on node $victim at $(date +%T)"
in_replica "echo '$note' >/etc/note && sync"
say "demo: /etc/note of replica $slot: $note"
say "demo: kill -9 of node $victim: formd, shim and QEMU"
kill_node "$victim"

next_step "the replica comes back on another node, with the file"
healed() {
	local lines
	lines=$(replicas | awk -v dead="$dead" '$2 != dead && $3 == "running" && $4 != "-"')
	[ "$(wc -l <<<"$lines")" = 2 ]
}
poll 300 healed || die "after five minutes the replica is not back: $(replicas)"
show_answers
found=$(in_replica "cat /etc/note")
[ "$found" = "$note" ] || die "replica $slot has lost its file; it has: $found"
say "demo: /etc/note of replica $slot, now on $(replicas | awk -v slot="$slot" '$1 == slot { print $2 }'): $found"

if [ -n "${KEEP:-}" ]; then
	next_step ""
	say "demo: the swarm keeps running. Try:"
	say "  . .demo/env; . .demo/kit.env; bin/form ls; bin/form ssh hello-server; make down"
	say "demo: to see it in a browser:"
	say "  . .demo/env; . .demo/kit.env; bin/form ui"
else
	next_step "stop the swarm"
	scripts/down.sh
	next_step ""
fi
done=1
printf '%s\n' "${steps[@]}"
printf '%8s s  total\n' "$(since "$begin")"
echo "demo: ok"
