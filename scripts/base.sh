#!/usr/bin/env bash
# Builds the debian:12 base once, caches it as a CAR, and prints its CID.
. "$(dirname "$0")/env.sh"
rm -f "$CACHE/base.log" # an old log may contain the signing key's recovery words
if have_base; then
	cat "$CACHE/base.cid"
	exit 0
fi
[ -x bin/form ] || make -s build >&2
# scripts/prepare.sh may have assembled the files already.
from=()
if [ -e "$CACHE/assembled/base.json" ]; then
	from=(--assembled "$CACHE/assembled")
else
	say "base: building debian:12 from the Debian archive (once, about two minutes)"
fi
kit=$CACHE/kit
export FORM_CONFIG=$kit/config XDG_DATA_HOME=$kit/data XDG_CACHE_HOME=$kit/cache FORM_PASSWORD=formation-base
mkdir -p "$kit"
[ -e "$FORM_CONFIG/config.toml" ] || make_kit >"$CACHE/base.log" 2>&1 || {
	cat "$CACHE/base.log" >&2
	die "form kit init failed"
}
rm -f "$CACHE/base.log"
cid=$(bin/form base build "${from[@]}" | tail -n 1)
[ -n "$cid" ] || die "form base build printed no CID"
bin/form --quiet pack export "$cid" -o "$BASE_CAR.part" >/dev/null
mv "$BASE_CAR.part" "$BASE_CAR"
rm -rf "$kit" "$CACHE/assembled"
echo "$cid" >"$CACHE/base.cid"
cat "$CACHE/base.cid"
