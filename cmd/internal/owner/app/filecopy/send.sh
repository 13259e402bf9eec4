# Prints a tar archive whose first entry is the source. Arguments: SOURCE FOLLOW-LINK ONLY-CONTENT.
src=$1
if [[ $src == */ || $3 == true ]] && [[ ! -d $src ]]; then
	echo "there is no folder $src" >&2
	exit 3
fi
if [[ ! -e $src ]] && [[ $2 == true || ! -L $src ]]; then
	echo "$src does not exist" >&2
	exit 3
fi
if [[ $2 == true || $src == */ ]]; then
	src=$(realpath -e -- "$src") || exit 1
fi
# tar trusts the sizes of files, and these have none or a wrong one.
if [[ ! -L $src && $(stat --file-system --format=%T -- "$src") == @(proc|sysfs) ]]; then
	echo "the kernel generates $src, so it cannot be copied; print it with cat instead" >&2
	exit 2
fi
folder=${src%/*}/ name=${src##*/}
if [[ $3 == true || $src == / ]]; then
	folder=$src name=.
fi
tar --create --file=- --numeric-owner --no-unquote --directory="$folder" -- "$name"
case $? in
0) exit 0 ;;
1) exit 75 ;;
*) exit 1 ;;
esac
