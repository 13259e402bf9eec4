# Reports the node in the folder $data, whose socket is $api. It changes nothing.
fact free-data free_kib "$data"
fact network cat "$data/network.json"
fact leaving yes_if test -d "$data/former"
fact root-key yes_if test -e "$data/root.key"
[ -e "$data/network.json" ] || exit 0
fact disks find "$data/vms" -mindepth 2 -type f ! -path '*/vms/.cache/*' ! -path '*/vms/.usage/*' ! -path '*/vms/.logs/*' -print -quit
fact backups find "$data/backups" -type f -print -quit
if flock -n "$data/lock" true; then
	fact state formd state verify --json --data "$data"
else
	fact running echo yes
	fact by-hand sh -c 'systemctl is-active formd.service | grep -Ex "inactive|failed"'
	fact nodes local_form node ls
	fact instances local_form ls --all
fi
