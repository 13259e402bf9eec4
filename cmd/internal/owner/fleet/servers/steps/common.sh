# Precedes every step. Steps run as root with set -eu, and may be repeated.
stage=/var/cache/formation        # uploads, until form node add has finished
restart=/run/formation-restart    # exists while formd has not read its new settings
settings=/etc/formd/formd.toml
ticket_file=/etc/formd/ticket
installed_sum=/var/lib/formation-package.sha256

# fact NAME COMMAND... reports the output of a command, which is empty if it fails.
fact() {
	name=$1
	shift
	printf 'fact %s ' "$name"
	{ "$@" 2>/dev/null || true; } | base64 -w 0
	echo
}

# yes_if COMMAND... prints yes if the command succeeds.
yes_if() { if "$@" >/dev/null; then echo yes; fi; }

# free_kib PATH prints the free space of the file system that has, or would have, PATH.
free_kib() {
	path=$1
	while [ ! -e "$path" ]; do path=$(dirname "$path"); done
	df -Pk "$path" | { read -r _ && read -r _ _ _ free _ && echo "$free"; }
}

# local_form ARGUMENT... runs the server's form against the node's socket, without root's kit.
local_form() { form --api "$api" --config /nonexistent --timeout 30s --json "$@"; }

# replace FILE MODE writes standard input to FILE, wholly or not at all.
replace() {
	mkdir -p "$(dirname "$1")"
	(umask 077 && cat >"$1.new") && chmod "$2" "$1.new" && sync "$1.new" && mv "$1.new" "$1" && return
	rm -f "$1.new"
	return 1
}

# run_apt SCRIPT runs a script that uses "patiently". It goes on if the connection drops, so that dpkg is
# not ended halfway, and the next run_apt waits for it.
run_apt() {
	exec 9>/run/formation-apt.lock
	flock -n 9 || { echo "waiting for an earlier installation to finish" && flock 9; }
	export log=/var/log/formation-apt.log DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1
	export apt_get="apt-get -y -q -o Dpkg::Use-Pty=0 -o Dpkg::Options::=--force-confdef -o Dpkg::Options::=--force-confold"
	setsid -w sh -euc '
		trap : PIPE
		# patiently COMMAND... repeats a command while another program holds a lock, for at most 15 minutes.
		patiently() {
			tries=450
			until "$@" >"$log" 2>&1 9>&-; do
				tries=$((tries - 1))
				[ $tries -gt 0 ] && grep -Eq "Could not get lock|locked by another process" "$log" || return 1
				echo "waiting for another program that uses apt, such as unattended-upgrades" || true
				sleep 2
			done
		}
		# A dpkg that was ended halfway blocks apt. A package that stays broken is reported by the next command.
		[ -z "$(ls /var/lib/dpkg/updates)$(dpkg --audit 2>&1)" ] || patiently dpkg --force-confdef --force-confold --configure -a || true
		'"$1" || { tail -n 12 "$log" && return 1; }
}
