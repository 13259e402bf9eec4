# Installs or upgrades the package $file, whose SHA-256 is $sum. A new node starts once it has its ticket.
export deb="$stage/$file" sum installed_sum FORMATION_NO_START=1
# A witness runs no VM. An empty package stands in for QEMU there.
export stand_in=
if [ "$witness" = true ]; then
	stand_in=$stage/formation-witness.deb
	mkdir -p -m 755 "$stage/witness" "$stage/witness/DEBIAN"
	printf '%s\n' 'Package: formation-witness' 'Version: 1' 'Architecture: all' 'Maintainer: Formation' \
		'Description: stands in for QEMU on a node that only votes' >"$stage/witness/DEBIAN/control"
	dpkg-deb --build "$stage/witness" "$stand_in" >/dev/null
	rm -r "$stage/witness"
fi
run_apt '
	patiently $apt_get update || true # one source that is down need not matter
	patiently $apt_get install --reinstall --no-remove --no-install-recommends "$deb" $stand_in
	echo "$sum" >$installed_sum'
