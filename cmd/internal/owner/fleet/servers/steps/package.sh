# Reports the package whose first bytes are on standard input, and compares it with version $installed.
file=$(mktemp)
trap 'rm -f "$file"' EXIT
cat >"$file"
fact name dpkg-deb -f "$file" Package
fact arch dpkg-deb -f "$file" Architecture
fact version dpkg-deb -f "$file" Version
fact supported sh -c 'dpkg-deb -I "$0" postinst | grep -q FORMATION_NO_START && echo yes' "$file"
fact older yes_if dpkg --compare-versions "$(dpkg-deb -f "$file" Version 2>/dev/null)" lt "$installed"
