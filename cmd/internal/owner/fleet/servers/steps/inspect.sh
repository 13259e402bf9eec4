# Reports what the server is. It changes nothing.
fact kernel uname -s
fact machine uname -m
fact system sh -c '. /etc/os-release && echo "$PRETTY_NAME"'
fact apt yes_if command -v apt-get
fact dpkg-arch dpkg --print-architecture
fact libc getconf GNU_LIBC_VERSION
fact systemd yes_if test -d /run/systemd/system
# The node's unit loads the module, if udev has not.
fact kvm yes_if sh -c 'test -c /dev/kvm || { grep -qwE "svm|vmx" /proc/cpuinfo && modprobe --dry-run --first-time kvm; }'
fact memory sed -n 's/^MemTotal: *\([0-9]*\).*/\1/p' /proc/meminfo
fact free-usr free_kib /usr
fact free-stage free_kib $stage
fact addresses hostname -I
fact mesh-addresses ip -brief address show form0
fact old-qemu yes_if grep -q CODENAME=jammy /etc/os-release
fact listeners sh -c 'cat /proc/net/tcp /proc/net/tcp6 | sed -n "s/^ *[0-9]*: [0-9A-F]*:\([0-9A-F]*\) [0-9A-F:]* 0A .*/\1/p"'
fact package dpkg-query -W -f '${db:Status-Abbrev}|${Version}' formation
fact package-sum cat $installed_sum
fact stand-in yes_if test -e /var/lib/dpkg/info/formation-witness.list
fact supported yes_if grep -q FORMATION_NO_START /var/lib/dpkg/info/formation.postinst
fact own-unit yes_if test -e /etc/systemd/system/formd.service -o -e /usr/local/bin/formd
fact active yes_if systemctl -q is-active formd.service
fact settings cat $settings

# blocks_input reads rules, and succeeds if one refuses packets whatever their source.
blocks_input() { grep -Ev 'saddr| -s |match-set|invalid|INVALID' | grep -Eq 'policy drop|-P INPUT DROP|-j (DROP|REJECT)|[[:space:]](drop|reject)( |$)'; }
if ufw status 2>/dev/null | grep -q '^Status: active'; then
	fact firewall echo ufw
	fact rules ufw status
elif firewall-cmd --state >/dev/null 2>&1; then
	fact firewall echo firewalld
	fact rules firewall-cmd --list-all
elif iptables -S INPUT 2>/dev/null | blocks_input; then
	fact firewall echo iptables
	fact rules iptables -S
	fact saves-rules yes_if command -v netfilter-persistent
	if ip6tables -S INPUT 2>/dev/null | blocks_input; then fact blocks-ipv6 echo yes; fi
elif nft list ruleset 2>/dev/null | sed -n '/hook input/,/^\t}/p' | blocks_input; then
	fact firewall echo nftables
	fact rules nft list ruleset
fi
fact time date +%s
