#!/bin/bash
# Runs the units of scripts/package under a systemd of its own, for TestUnits: in
# mount and process namespaces, as a user's manager, with $1/formd in place of
# formd. $1/log records the calls of that program, in order.
set -eu
dir=$1
mount -t tmpfs tmpfs /run
mkdir -p /run/systemd/system "$dir/run" "$dir/config/systemd/user"
chmod 700 "$dir/run"
export HOME=$dir XDG_RUNTIME_DIR=$dir/run XDG_CONFIG_HOME=$dir/config
for unit in formd formd-guests formd-handover; do
	# Only system units can have RequiresMountsFor and the hardening; scripts/package/service.sh tries that.
	sed -e "s|/usr/bin/formd|$dir/formd|; s/^Type=notify/Type=simple/; /^RequiresMountsFor/d" -e '/^# Hardening/,/^\[Install/{/^\[Install/!d}' \
		"../../scripts/package/$unit.service" >"$dir/config/systemd/user/$unit.service"
done
cat >"$dir/formd" <<END
#!/bin/bash
echo "\$*" >>"$dir/log"
if [ "\$*" = "guests shutdown" ]; then # formd ends by itself, and must not be started again
	pid=\$(cat "$dir/pid")
	kill \$pid
	tail --pid \$pid -s 0.1 -f /dev/null
	sleep 0.5 # longer than RestartSec
fi
[ "\$1" = run ] || exit 0
echo \$\$ >"$dir/pid"
trap 'echo "run ends" >>"$dir/log"; exit 0' TERM
while :; do sleep 0.1; done
END
chmod +x "$dir/formd"
until_logged() { # COUNT LINE
	for _ in {1..600}; do
		[ "$(grep -cx "$2" "$dir/log" 2>/dev/null)" != "$1" ] || return 0
		sleep 0.1
	done
	echo "not logged $1 times: $2" >&2
	return 1
}
/lib/systemd/systemd --user >"$dir/systemd.log" 2>&1 &
manager=$!
for _ in {1..600}; do
	[ ! -S "$XDG_RUNTIME_DIR/systemd/private" ] || break
	sleep 0.1
done
systemctl --user start formd
until_logged 1 run
systemctl --user restart formd
until_logged 2 run
for unit in formd-guests formd-handover; do
	until systemctl --user -q is-active $unit; do sleep 0.1; done
	if systemctl --user stop $unit 2>/dev/null; then exit 1; fi
done
echo "the host goes down" >>"$dir/log"
systemctl --user exit
wait $manager
