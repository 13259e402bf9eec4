# Sets VERSION and SOURCE_DATE_EPOCH from the commit. Source it after env.sh.
# shellcheck shell=bash
#
# The version is the tag without its v. Between tags it has the commit's time, so that a later build
# is an upgrade.
ask_git() { git -c safe.directory='*' -c log.showSignature=false "$@" 2>/dev/null; }
if [ -e .git ] && COMMIT=$(ask_git rev-parse HEAD); then
	committed=$(ask_git log -1 --format=%ct)
	after=git$(date -ud "@$committed" +%Y%m%d%H%M%S).${COMMIT:0:8}
	if tag=$(ask_git describe --tags --match 'v[0-9]*' --exact-match); then
		VERSION=${tag#v}
	elif tag=$(ask_git describe --tags --match 'v[0-9]*' --abbrev=0); then
		VERSION=${tag#v}+$after
	else
		VERSION=0.0.0~$after
	fi
	[ -z "$(ask_git status --porcelain)" ] || VERSION+=+dirty
else
	# A copy of the source without its history. Any fixed time will do.
	COMMIT=unknown VERSION=0.0.0~unknown committed=1700000000
fi
[[ $VERSION =~ ^[0-9][A-Za-z0-9.+~-]*$ ]] || die "$VERSION cannot be the version of a Debian package" "use a tag such as v1.2.0 or v1.2.0-rc1"
export SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$committed}
