# Starts formd, or restarts it if its settings have changed. The VMs keep running.
systemctl -q enable formd.service
if [ -e $restart ] || ! systemctl -q is-active formd.service; then
	systemctl reset-failed formd.service 2>/dev/null || true
	since=$(date +%s)
	if ! systemctl restart formd.service 2>/dev/null; then
		journalctl --quiet --no-pager --output cat --unit formd.service --since "@$since" | grep -E '^(formd|hint): ' | tail -n 4
		exit 1
	fi
	rm -f $restart
fi
