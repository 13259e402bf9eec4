# Runs before changes.sh. Freezes the VM's programs for at most $1 seconds, or not at all without $1.
groups=
if [ -n "$1" ]; then
	for g in /sys/fs/cgroup/formation-app /sys/fs/cgroup/system.slice; do
		[ ! -e $g/cgroup.freeze ] || groups="$groups $g"
	done
fi
freeze() { for g in $groups; do echo "$1" >$g/cgroup.freeze; done; }
list=$(mktemp /run/formation/changes.XXXXXX) || exit 1
trap 'freeze 0; rm -f "$list"' EXIT
trap 'exit 1' HUP INT TERM PIPE
# The timer thaws the programs after that time, even if this shell dies.
setsid sh -c 'sleep "$1"; shift; for g; do echo 0 >$g/cgroup.freeze; done' sh "${1:-0}" $groups </dev/null >/dev/null 2>&1 &
timer=$!
freeze 1
for g in $groups; do
	tries=0
	until grep -q '^frozen 1' $g/cgroup.events || [ $tries = 50 ]; do
		tries=$((tries + 1))
		sleep 0.1
	done
done
# thaw resumes the programs. It exits with 75 if the timer has already resumed them.
thaw() {
	[ -z "$groups" ] || kill -0 $timer 2>/dev/null || exit 75
	freeze 0
	groups=
	kill $timer 2>/dev/null || true
}
