#!/usr/bin/env bash
# Writes the bases of a release into DIR, and prints what they were made from. BIN has form and
# form-guest-confidential. CONTRIBUTING.md explains BASES, MIRROR and SECURITY_MIRROR.
#
#   scripts/release/bases.sh BIN DIR ARCH...
. "$(dirname "$0")/../env.sh"
bin=$1 dir=$2
kit=$(mktemp -d)
trap 'rm -rf --one-file-system "$kit"' EXIT # an interrupted build may still have mounts there
# A base has the time of Debian's last point release, not that of the commit. So it changes only when
# its packages do, and an upgrade of form brings no new base without need.
unset SOURCE_DATE_EPOCH "${!FORM_@}"
export FORM_CONFIG=$kit/config XDG_DATA_HOME=$kit/data XDG_CACHE_HOME=$kit/cache
form() { "$bin/form" "$@"; }

# A base's CID covers the key that signed it, so only a key that everybody knows lets everybody get
# the same file. That signature proves nothing. The hash in form vouches for a released base.
printf 'formation: the public signer of released bases' | sha256sum | cut -c1-64 |
	form --quiet kit init --yes --no-password --key import --words-file - >"$kit/log" 2>&1 || die "form kit init failed: $(<"$kit/log")"

# add_base FILE FLAGS... takes the file from BASES, or builds it.
add_base() {
	local file=$1 cid
	shift
	if [ -n "${BASES:-}" ] && [ -e "$BASES/$file" ]; then
		cid=$(form --quiet base import "$BASES/$file")
	else
		cid=$(form base build ${MIRROR:+--mirror "$MIRROR"} ${SECURITY_MIRROR:+--security-mirror "$SECURITY_MIRROR"} "$@" | tail -n 1)
	fi
	form --quiet pack export "$cid" -o "$dir/$file" >/dev/null
	printf '\n%s: %s\n' "$file" "$cid"
	# This relies on form printing one JSON value per line.
	form --json pack inspect "$cid" | awk -F'"' '
		$2 == "provenance" { print "  " $4 }
		/^ *\]/ { listing = 0 }
		listing { print "  " $2 }
		$2 == "packages" { listing = 1 }'
}
for arch in "${@:3}"; do
	add_base "base-debian12-$arch.car" --platform "$arch"
	add_base "base-debian13-$arch.car" --platform "$arch" --name debian:13
done
add_base base-debian12-confidential-amd64.car --confidential
