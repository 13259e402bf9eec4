# Removes the package. The data stays in $data, where a later formd sets it aside.
[ ! -e "$data/network.json" ] || mkdir -p -m 700 "$data/former"
rm -rf $stage $ticket_file $restart $installed_sum
[ -z "$(dpkg-query -W -f '${Version}' formation 2>/dev/null)" ] || run_apt 'patiently $apt_get purge formation'
[ -z "$(dpkg-query -W -f '${Version}' formation-witness 2>/dev/null)" ] || run_apt 'patiently $apt_get purge formation-witness'
