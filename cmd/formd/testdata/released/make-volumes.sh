#!/usr/bin/env bash
# make-volumes.sh COMMIT CHECKOUT: records what formd and form of a released version write for an
# instance with volumes. CHECKOUT has that commit, after make build. The script makes two files named
# COMMIT.tar.gz: here a node's data folder, a backup and the owner's key; in fogvm/vmhost the folder of VMs.
# The VM is fake. Its rows are bytes on its volumes, 64 KiB apart. Fixtures exist for acb620b3.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
top=$here/../../../..
checkout=$(cd "$2" && pwd)
dir=$(mktemp -d /tmp/released.XXXXXX)
node=
trap '[ -z "$node" ] || kill "$node" 2>/dev/null || true; rm -rf "$dir"' EXIT
pack=$(cd "$checkout" && go run cmd/formd/testdata/released/pack.go "$dir/pack.car")
export HOME=$dir/home FORM_API=unix://$dir/s XDG_RUNTIME_DIR=$dir/run PATH=$checkout/bin:$PATH
unset XDG_CONFIG_HOME XDG_DATA_HOME XDG_CACHE_HOME XDG_STATE_HOME FORM_CONFIG FORM_PEER FORM_TICKET FORM_KEY_FILE FORM_OWNER
mkdir -p "$HOME" "$XDG_RUNTIME_DIR"
cd "$dir"
formd run --name released --data "$dir/node" --api "$FORM_API" --vm-driver fake --web off --metrics off --no-mdns --no-portmap --mesh off \
	--listen /ip4/127.0.0.1/tcp/0 --memory 4G --disk 50G --cpus 4 --accept any >out 2>err &
node=$!
until grep -qs ^ready out; do kill -0 "$node"; sleep 0.2; done
ci=$(FORM_KEY_FILE=ci.key form key new --no-password 2>/dev/null | grep -o '12D3[[:alnum:]]*' | sed -n 1p)
export FORM_KEY_FILE=$dir/owner.key
form key new --no-password >/dev/null 2>&1
form pack import pack.car
printf secret | form ship "$pack" --volume /data:1G --env MODE=released --secret-env TOKEN --wait --timeout 2m
form key device add "$ci" --name ci
form manage delegate web "$ci"
disk=$(echo node/vms/.volumes/*/disk.raw)
insert() { for ((i = 0; i < $1; i++)); do printf r | dd of="$disk" bs=64K seek=$i conv=notrunc status=none; done; }
insert 3 && form checkpoint create web three
insert 5 && form checkpoint create web five
insert 9 && form checkpoint create web nine
insert 11 && form backup web --output backup
insert 14
kill "$node"; wait "$node" || true; node=
find . -type s -delete
save() { mkdir -p "$1" && tar --owner=0 --group=0 --sparse -cf - "${@:3}" | gzip -9n >"$1/$2.tar.gz" && ls -l "$1/$2.tar.gz"; }
save "$here" "$1" node backup owner.key
save "$top/fogvm/vmhost/testdata/released" "$1" -C node vms
