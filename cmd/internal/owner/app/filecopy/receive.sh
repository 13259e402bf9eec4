# Reads a tar archive with the source as "data", and an entry "complete" at its end.
# Arguments: DESTINATION NAME KIND KEEP-OWNERS OWNER. KIND is file, folder or archive. NAME is the
# source's name in a destination folder, or empty if only the source's content is copied.
shopt -s dotglob nullglob
dst=$1 name=$2 kind=$3 owners=--no-same-owner
[[ $4 == true ]] && owners=--same-owner

fail() {
	echo "$2" >&2
	exit "$1"
}
is_folder() { [[ -d $1 && ! -L $1 ]]; }

# check FROM TO fails if a file would replace a folder, or the reverse.
check() {
	local entry
	if [[ ! -e $2 && ! -L $2 ]]; then
		return
	elif ! is_folder "$1"; then
		[[ -f $2 || -L $2 ]] || fail 2 "$2 is not a regular file, so a file cannot replace it"
	elif ! is_folder "$2"; then
		fail 2 "$2 is not a folder, so a folder cannot replace it"
	else
		for entry in "$1"/*; do check "$entry" "$2/${entry##*/}"; done
	fi
}

# merge FROM TO moves the content of one folder into another. Existing folders keep owner and mode.
merge() {
	local entry batch=()
	for entry in "$1"/*; do
		if is_folder "$entry" && [[ -d $2/${entry##*/} ]]; then
			merge "$entry" "$2/${entry##*/}"
		else
			batch+=("$entry")
		fi
		((${#batch[@]} < 500)) || { move "$2" "${batch[@]}"; batch=(); }
	done
	((${#batch[@]} == 0)) || move "$2" "${batch[@]}"
}

# move TO FILE... starts one program for all files, unless one of them is mounted.
move() {
	local to=$1 entry
	shift
	mv -f -t "$to" -- "$@" 2>/dev/null && return
	for entry; do
		if [[ -e $entry || -L $entry ]]; then replace "$entry" "$to/${entry##*/}"; fi
	done
}

# replace FROM TO overwrites a file that is mounted, and so cannot be renamed over.
replace() {
	local problem
	problem=$(mv -f -T -- "$1" "$2" 2>&1) && return
	[[ -f $1 && ! -L $1 && -f $2 && ! -L $2 ]] || fail 1 "$problem"
	cat -- "$1" >"$2" || exit 1
}

if [[ -d $dst ]]; then
	folder=$(realpath -e -- "$dst") || exit 1
	target=${folder%/}/$name
elif [[ -e ${dst%/} && ($kind != file || $dst == */) ]]; then
	fail 2 "${dst%/} is not a folder"
elif [[ $kind == archive || $kind == file && $dst == */ ]]; then
	fail 3 "there is no folder $dst"
else
	[[ $kind == folder ]] && dst=${dst%/.}
	target=$(realpath -- "$dst" 2>/dev/null) || fail 3 "there is no folder for $dst; create it first"
	folder=${target%/*}/
fi
[[ -z $5 ]] || owner=$(id -u -- "$5" 2>/dev/null):$(id -g -- "$5" 2>/dev/null) || fail 3 "there is no user $5"
# A folder may be a volume, so receive on its own file system.
is_folder "$target" && folder=$target
stage=$(mktemp -d "${folder%/}/.form-cp-XXXXXXXX") || exit 1
# If the client leaves, the agent sends several signals to this process group, and soon SIGKILL. So a
# job in another group waits for this shell's end, and removes what the trap could not.
set -m
coproc { read -r || rm -rf -- "$stage"; } >/dev/null 2>&1
set +m
trap 'rm -rf -- "$stage"' EXIT
trap 'exit 1' HUP TERM PIPE
tar --extract --file=- --preserve-permissions --numeric-owner "$owners" --warning=no-timestamp --no-unquote --directory="$stage" || exit 1
[[ -e $stage/complete ]] || fail 1 "the files did not arrive completely"
[[ -z $5 ]] || chown -h -R -- "$owner" "$stage/data" || exit 1
check "$stage/data" "$target"
if is_folder "$target"; then
	merge "$stage/data" "$target"
else
	replace "$stage/data" "$target"
fi
