# Replaces the empty package of a former witness by QEMU, which a later removal of Formation may take along.
run_apt '
	patiently $apt_get update || true # one source that is down need not matter
	patiently $apt_get install --no-install-recommends --mark-auto --purge '"$qemu"' formation-witness-'
