# Prints the VM's changes as a tar stream.
cd /run/formation/disk/upper || exit 1
: >/run/formation/changes-read # for NoteOwnLayerCommand
# Leave out the paths of volumes, including older files that a volume hides.
set --
if [ -r /run/formation/volumes.list ]; then
	while IFS= read -r path; do set -- "$@" -o -path ".$path"; done </run/formation/volumes.list
fi
# Leave out files that only the agent has written.
for sums in ../untouched /run/formation/written; do
	[ -r $sums ] || continue
	while read -r sum path; do
		[ "$(sha256sum 2>/dev/null <".$path")" != "$sum  -" ] || set -- "$@" -o -path ".$path"
	done <$sums
done
# An app may have emptied /run. Without the agent's list, edits of its files cannot be told from its own.
[ -r /run/formation/written ] || set -- "$@" -o -path ./etc/resolv.conf -o -path ./etc/environment -o -path './etc/*/00-formation.*' -o -path './etc/sudoers.d/formation-*'
# Leave out logs, package lists and caches, but keep the log folders.
find . -mindepth 1 \( -path ./tmp -o -path ./run -o -path ./dev -o -path ./proc -o -path ./sys -o -path ./var/tmp -o -path ./var/lib/apt/lists \
	-o -path ./var/cache/apt -o -path ./var/cache/debconf -o -path ./var/log/journal -o -path ./root/.bash_history "$@" \) -prune \
	-o \( -path './var/log/*' -type f \) -o -type s -o -print0 | sort -z >"$list"
archive() {
	tar --format=pax --acls --xattrs --xattrs-include='*' --numeric-owner --blocking-factor=128 --no-recursion --null -T "$list" -cf -
	[ $? -le 1 ] # 1: a file has changed meanwhile
}
# If half of the disk is free, the programs stay frozen only for a copy to that disk, and do not
# wait for the reader. The copy is unlinked, so it disappears with this shell.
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
