# Stores standard input as $file, if its SHA-256 is $sum.
mkdir -p $stage
rm -f $stage/part.*
part=$(mktemp $stage/part.XXXXXX)
trap 'rm -f "$part"' EXIT
cat >"$part"
[ "$(sha256sum <"$part")" = "$sum  -" ] || { echo "the file has arrived incomplete or changed" && exit 1; }
chmod 644 "$part"
sync "$part"
mv "$part" "$stage/$file"
