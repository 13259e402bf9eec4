# Prints the machine's changes as a tar stream.
cd /run/formation/disk/upper || exit 1
# What is in volumes is no part of a pack, also where it was on the disk before.
set --
if [ -r /run/formation/volumes.list ]; then
	while IFS= read -r path; do set -- "$@" -o -path ".$path"; done </run/formation/volumes.list
fi
# Nor are account files that the machine alone has written.
if [ -r ../untouched ]; then
	while read -r sum path; do
		[ "$(sha256sum <".$path" 2>/dev/null)" != "$sum  -" ] || set -- "$@" -o -path ".$path"
	done <../untouched
fi
# Logs, package lists and caches are no changes of the machine. The folders for logs stay.
find . -mindepth 1 \( -path ./tmp -o -path ./run -o -path ./dev -o -path ./proc -o -path ./sys -o -path ./var/tmp -o -path ./var/lib/apt/lists \
	-o -path ./var/cache/apt -o -path ./var/cache/debconf -o -path ./var/log/journal -o -path ./root/.bash_history "$@" \) -prune \
	-o \( -path './var/log/*' -type f \) -o -type s -o -print0 | sort -z >"$list"
archive() {
	tar --format=pax --acls --xattrs --xattrs-include='*' --numeric-owner --blocking-factor=128 --no-recursion --null -T "$list" -cf -
	[ $? -le 1 ] # 1: a file has changed meanwhile
}
# Where half of the disk is free, the programs wait only for a copy on that disk, and not for
# the reader. The copy has no name, so it goes away with this shell.
if [ -n "$groups" ] && [ $(($(stat -f -c '2 * %a > %b' .))) = 1 ] && true >../changes.$$; then
	exec 3>../changes.$$ 4<../changes.$$
	rm ../changes.$$
	if archive >&3 2>/dev/null; then
		thaw
		cat <&4
		exit
	fi
	exec 3>&- 4<&- # it did not fit; any other error comes again below
fi
archive
code=$?
thaw
exit $code
