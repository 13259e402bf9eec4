# Installs or upgrades the package $file, whose SHA-256 is $sum. A new node starts once it has its ticket.
export deb="$stage/$file" sum installed_sum FORMATION_NO_START=1
run_apt '
	patiently $apt_get update || true # one source that is down need not matter
	patiently $apt_get install --reinstall --no-remove --no-install-recommends "$deb"
	echo "$sum" >$installed_sum'
