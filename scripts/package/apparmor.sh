#!/bin/sh
# Allows form to use user namespaces where AppArmor denies them to programs without a profile
# (Ubuntu 24.04 and later). It needs root, and does nothing on other systems.
#
#   apparmor.sh install NAME PATH   install profile NAME for the program at PATH
#   apparmor.sh remove NAME
#   apparmor.sh needed NAME PATH    succeed if install would change something
set -eu
dir=${APPARMOR_DIR:-/etc/apparmor.d}
switch=${APPARMOR_SWITCH:-/proc/sys/kernel/apparmor_restrict_unprivileged_userns}
action=$1 name=$2 path=${3:-}
file=$dir/$name

# The userns rule needs a parser with abi 4.0. An older parser would refuse to load the folder.
supports_userns_rule() { [ -e "$switch" ] && [ -e "$dir/abi/4.0" ]; }

profile() {
	cat <<PROFILE
# Made by Formation. form builds images in a user namespace of its own.
abi <abi/4.0>,
include <tunables/global>

profile $name "$path" flags=(unconfined) {
  userns,

  include if exists <local/$name>
}
PROFILE
}

case $action in
needed)
	supports_userns_rule && [ "$(cat "$switch")" = 1 ] && [ "$(cat "$file" 2>/dev/null)" != "$(profile)" ]
	;;
install)
	supports_userns_rule || exit 0
	profile >"$file.new"
	mv "$file.new" "$file"
	apparmor_parser --replace --write-cache --skip-bad-cache "$file"
	;;
remove)
	[ -e "$file" ] || exit 0
	# This fails if AppArmor is not running, and then nothing needs unloading.
	apparmor_parser --remove "$file" 2>/dev/null || true
	rm "$file"
	;;
*)
	echo "usage: apparmor.sh install|remove|needed NAME [PATH]" >&2
	exit 2
	;;
esac
