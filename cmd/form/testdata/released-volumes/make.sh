#!/usr/bin/env bash
# make.sh COMMIT: makes COMMIT.tar.gz with the code of that commit: a node's folder of VMs with volumes,
# checkpoints and a disk set aside, and a backup.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
dir=$(mktemp -d /tmp/released.XXXXXX)
trap 'rm -rf "$dir"' EXIT
mkdir "$dir/src" "$dir/out"
git -C "$here/../../../.." archive "$1" | tar -C "$dir/src" -xf -
cd "$dir/src"
mkdir cmd/form/fixture
cp "$here/write.go" "$here/backup_disk.go" cmd/form/fixture
pack=$(go run cmd/formd/testdata/released/pack.go "$dir/pack.car")
go run ./cmd/form/fixture "$dir/out" "$pack" "$dir/pack.car"
tar -C "$dir/out" --owner=0 --group=0 --sparse -cf - vms backup | gzip -9n >"$here/$1.tar.gz"
ls -l "$here/$1.tar.gz"
