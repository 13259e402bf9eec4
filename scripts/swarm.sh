# Functions for the processes of a local swarm. Source env.sh first.
# shellcheck shell=bash

# pids_of DIR prints every process that works in or below DIR, names it on its command line, or
# descends from such a process. For a node's folder these are its formd, shims and QEMUs.
pids_of() {
	local dir=$1 pid cwd cmd stat ppid args
	declare -A parent=() mine=()
	for proc in /proc/[0-9]*; do
		pid=${proc#/proc/}
		[ "$pid" != $$ ] && [ "$pid" != "$BASHPID" ] || continue
		{ read -r stat <"$proc/stat"; } 2>/dev/null || continue
		# The format is "pid (name) state ppid". The name may contain anything, so cut after it.
		read -r _ ppid _ <<<"${stat##*) }"
		parent[$pid]=$ppid
		cwd=$(readlink "$proc/cwd" 2>/dev/null) || true
		{ mapfile -d '' args <"$proc/cmdline"; } 2>/dev/null || continue
		cmd="${args[*]} "
		case "$cwd/" in "$dir"/*) mine[$pid]=1 ;; esac
		case "$cmd" in *"$dir"/* | *"$dir "*) mine[$pid]=1 ;; esac
	done
	local more=1
	while [ "$more" = 1 ]; do
		more=0
		for pid in "${!parent[@]}"; do
			if [ -z "${mine[$pid]:-}" ] && [ -n "${mine[${parent[$pid]}]:-}" ]; then
				mine[$pid]=1
				more=1
			fi
		done
	done
	# Exclude this shell and its parent, such as make.
	unset "mine[$$]" "mine[$PPID]"
	[ ${#mine[@]} -eq 0 ] || printf '%s\n' "${!mine[@]}"
}

# signal_and_wait SECONDS SIGNAL PID... signals the processes and waits for them to exit.
signal_and_wait() {
	local limit=$1 signal=$2
	shift 2
	[ $# -gt 0 ] || return 0
	kill "-$signal" "$@" 2>/dev/null || true
	poll "$limit" all_exited "$@"
}
all_exited() {
	local pid
	for pid in "$@"; do
		# A zombie has exited; its parent has just not reaped it yet.
		if [ -d "/proc/$pid" ] && ! grep -q '^State:.*Z' "/proc/$pid/status" 2>/dev/null; then
			return 1
		fi
	done
}

# kill_node N kills all processes of a node, like a power cut.
kill_node() {
	local pids
	mapfile -t pids < <(pids_of "$DEMO/node$1")
	[ ${#pids[@]} -gt 0 ] || die "node $1 has no process to kill"
	signal_and_wait 10 KILL "${pids[@]}" || die "node $1 survived kill -9: ${pids[*]}"
}
