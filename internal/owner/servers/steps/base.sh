# Makes the node store the base $source for good: a CID that other nodes have, or an upload, which $base may name.
case $source in *.car) source=$stage/$source ;; esac
formd base keep ${base:+--as "$base"} "$source"
