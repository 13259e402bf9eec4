#!/usr/bin/env bash
# make.sh BIN: makes data.tar.gz, what formd and form of a released version leave on
# the disks of their users: a node that runs an instance, and its owner's kit. BIN is
# the folder of these programs. The fixture was made with commit ca4f58d.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
bin=$(cd "$1" && pwd)
dir=$(mktemp -d /tmp/released.XXXXXX)
node=
trap '[ -z "$node" ] || kill "$node" 2>/dev/null || true; rm -rf "$dir"' EXIT
export HOME=$dir/home FORM_PASSWORD=fixture FORM_API=unix://$dir/s XDG_RUNTIME_DIR=$dir/run
unset XDG_CONFIG_HOME XDG_DATA_HOME XDG_CACHE_HOME XDG_STATE_HOME FORM_CONFIG FORM_PEER FORM_TICKET FORM_KEY_FILE
mkdir -p "$HOME" "$XDG_RUNTIME_DIR"
pack=$(cd "$here" && HOME=/root go run pack.go "$dir/pack.car")
# The invite will have expired when a test opens the fixture; members must stay members.
"$bin/formd" run --data "$dir/node" --api "$FORM_API" --vm-driver fake --web off --metrics off --no-mdns --no-portmap --mesh off \
	--listen /ip4/127.0.0.1/tcp/0 --memory 4G --disk 50G --cpus 4 --accept any >"$dir/out" 2>"$dir/err" &
node=$!
until grep -q ^ready "$dir/out"; do kill -0 "$node"; sleep 0.2; done
"$bin/form" kit init --yes --ticket "$("$bin/form" net invite --ttl 2m)" >"$dir/words" 2>&1
"$bin/form" pack import "$dir/pack.car"
"$bin/form" ship "$pack" --replicas 1 --env MODE=released --wait --timeout 2m
printf secret | "$bin/form" secret set web TOKEN
"$bin/form" status web
disk=$(find "$dir/node" -name 'disk*' -size +1M)
printf precious | dd of="$disk" conv=notrunc status=none
kill "$node"; wait "$node" || true; node=
find "$dir" -type s -delete
tar -C "$dir" --owner=0 --group=0 --sparse -cf - node home | gzip -9n >"$here/data.tar.gz"
ls -l "$here/data.tar.gz"
