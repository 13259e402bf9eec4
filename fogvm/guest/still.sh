# Comes before what reads a machine's files. Its programs wait meanwhile, for $1 seconds at
# most; without $1 they go on.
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
# Whatever becomes of this shell, nothing waits for longer than that.
setsid sh -c 'sleep "$1"; shift; for g; do echo 0 >$g/cgroup.freeze; done' sh "${1:-0}" $groups </dev/null >/dev/null 2>&1 &
guard=$!
freeze 1
for g in $groups; do
	tries=0
	until grep -q '^frozen 1' $g/cgroup.events || [ $tries = 50 ]; do
		tries=$((tries + 1))
		sleep 0.1
	done
done
# thaw lets the programs go on. It exits with 75 where they have not waited until now.
thaw() {
	[ -z "$groups" ] || kill -0 $guard 2>/dev/null || exit 75
	freeze 0
	groups=
	kill $guard 2>/dev/null || true
}
