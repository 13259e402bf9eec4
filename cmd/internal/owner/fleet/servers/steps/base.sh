# Makes the node store the base $source for good: a CID that other nodes have, or an upload, which gets the name $base.
[ "$base" != debian:12 ] || base= # the default, and a formd below the floor lacks the flag
case $source in *.car) source=$stage/$source ;; esac
formd base keep ${base:+--as "$base"} "$source"
