#!/usr/bin/env bash
# Checks whether this machine can attach VMs to a bridge, and can set up what is missing. It needs
# bash and iproute2. Reading the firewall and --fix need root.
set -euo pipefail
export LC_ALL=C PATH=$PATH:/usr/local/sbin:/usr/sbin:/sbin

usage() {
	cat <<'USAGE'
usage: validate_network_config.sh [BRIDGE] [OPTIONS]

Checks a host for guests on a bridge (br0, unless you name another one):
the bridge, its address, IP forwarding, routes that overlap, firewall rules that
drop forwarded traffic, and addresses for guests. Changes nothing without --fix.
It prepares the host for formd run --vm-net bridge.

  --bridge NAME        the same as BRIDGE
  --uplink INTERFACE   put guests on the LAN that this interface is connected to
  --range FIRST-LAST   addresses for guests
  --range lan          the LAN has a DHCP server
  --fix                set up what is missing: shows the commands, then asks
  --address IP/BITS    the bridge's address for --fix; without it, a free network
  --yes                do not ask
  --undo               undo every change that --fix has made

Exit codes: 0 success, 1 something is missing or failed, 2 usage.
USAGE
}
say() { printf '%s\n' "$*" >&2; }
die() {
	say "error: $1"
	shift
	for hint in "$@"; do say "hint: $hint"; done
	exit 1
}
usage_error() {
	say "error: $1"
	say "hint: validate_network_config.sh --help lists the options"
	exit 2
}

# has PATTERN... succeeds if grep finds the pattern on stdin. It reads all input first: grep -q
# exits at the first match, the writer then dies of SIGPIPE, and pipefail would report a failure.
has() { grep -q "$@" <<<"$(cat)"; }

# --- Addresses

number() { # ADDRESS: as a number
	local a b c d rest
	IFS=. read -r a b c d rest <<<"$1"
	[ -z "$rest" ] || return 1
	for part in "$a" "$b" "$c" "$d"; do
		[[ $part =~ ^(0|[1-9][0-9]{0,2})$ ]] && ((part < 256)) || return 1
	done
	echo $(((a << 24) + (b << 16) + (c << 8) + d))
}
dotted() { echo "$(($1 >> 24 & 255)).$(($1 >> 16 & 255)).$(($1 >> 8 & 255)).$(($1 & 255))"; }
bounds() { # ADDRESS[/BITS]: the first and the last number of its network
	local bits=32 start size
	[[ $1 != */* ]] || bits=${1#*/}
	[[ $bits =~ ^[0-9]{1,2}$ ]] && ((10#$bits <= 32)) || return 1
	start=$(number "${1%/*}") || return 1
	size=$((1 << (32 - 10#$bits)))
	echo "$((start / size * size)) $((start / size * size + size - 1))"
}
overlap() { # NETWORK NETWORK
	local a b c d
	read -r a b <<<"$(bounds "$1")"
	read -r c d <<<"$(bounds "$2")"
	((a <= d && c <= b))
}

# --- Options

# shellcheck disable=SC2034 # validate_network_config_fix.sh reads yes
bridge='' uplink='' range='' address='' fix='' undo='' yes=''
while [ $# -gt 0 ]; do
	[[ $1 != --*=* ]] || set -- "${1%%=*}" "${1#*=}" "${@:2}"
	case $1 in
	--bridge | --uplink | --range | --address)
		[ -n "${2:-}" ] || usage_error "$1 needs a value"
		printf -v "${1#--}" %s "$2"
		shift
		;;
	--fix | --undo | --yes) printf -v "${1#--}" 1 ;;
	-h | --help)
		usage
		exit 0
		;;
	-*) usage_error "unknown option $1" ;;
	*)
		[ -z "$bridge" ] || usage_error "two bridges were given: $bridge and $1"
		bridge=$1
		;;
	esac
	shift
done
bridge=${bridge:-br0}
for name in "$bridge" ${uplink:+"$uplink"}; do
	[[ $name =~ ^[A-Za-z0-9][A-Za-z0-9_.-]{0,14}$ ]] || usage_error "$name is not the name of an interface"
done
[ "$uplink" != "$bridge" ] || usage_error "$bridge cannot be its own uplink"
[ -z "$fix" ] || [ -z "$undo" ] || usage_error "--fix and --undo exclude each other"
[ -z "$address" ] || [ -n "$fix" ] || usage_error "--address is for --fix"
if [ -n "$address" ]; then
	[[ $address == */* ]] && read -r first last <<<"$(bounds "$address")" && ((last - first >= 3)) ||
		usage_error "--address $address: want an address and its network's bits, such as 192.168.200.1/24"
	host=$(number "${address%/*}")
	((first < host && host < last)) || usage_error "--address $address is the network's own address, not a host address"
fi
if [ -n "$range" ] && [ "$range" != lan ]; then
	from=$(number "${range%-*}") && to=$(number "${range#*-}") && [[ $range == *-* ]] && ((from <= to)) ||
		usage_error "--range $range: want two addresses, such as 192.168.200.100-192.168.200.199, or lan"
fi
command -v ip >/dev/null || die "the command ip is missing" "apt-get install iproute2"

# --- The machine's state

exists() { ip link show dev "$1" >/dev/null 2>&1; }
is_bridge() { [ -n "$(ip -o link show dev "$1" type bridge 2>/dev/null)" ]; }
is_up() { [[ $(ip -o link show dev "$1") =~ \<([^>]*,)?UP[,\>] ]]; }
ports() { ip -o link show master "$bridge" 2>/dev/null | awk -F ': ' '{ sub(/@.*/, "", $2); print $2 }'; }
address_of() { ip -4 -o addr show dev "$1" scope global 2>/dev/null | awk 'NR == 1 { print $4 }' || true; }
default_route() { ip -4 route show default; }
forwarding() { [ "$(cat /proc/sys/net/ipv4/ip_forward)" = 1 ]; }
# lan_port prints the bridge port that leads out of the machine rather than to a guest, if any.
lan_port() {
	local port
	for port in $(ports); do
		if [ "$port" = "$uplink" ] || [ -e "/sys/class/net/$port/device" ] ||
			[ -n "$(ip -o link show dev "$port" type bond)$(ip -o link show dev "$port" type vlan)" ]; then
			echo "$port"
			return
		fi
	done
}

# overlapping_route NETWORK prints the first overlapping route that does not use the bridge. Every
# guest has 192.168.127.0/24 on its first network card, so that network counts too.
overlapping_route() {
	local to via
	if overlap "$1" 192.168.127.0/24; then
		echo "192.168.127.0/24, which every guest has on its first network card"
		return
	fi
	while read -r to via; do
		if [[ $to =~ ^[0-9] ]] && [[ " $via " != *" dev $bridge "* ]] && overlap "$1" "$to"; then
			echo "$to $via"
			return
		fi
	done < <(ip -4 -o route show table all)
}

# dropping_chains prints each chain that drops the guests' traffic or the replies to it: TOOL FAMILY
# TABLE CHAIN, a tab and the rule. It follows only rules that match all of that traffic, and skips
# those that depend on addresses or ports.
dropping_chains() {
	local legacy='' routed=1
	# Bridged traffic passes the IP rules only if br_netfilter is enabled.
	[ -z "$(lan_port)" ] || routed=$(cat /proc/sys/net/bridge/bridge-nf-call-iptables 2>/dev/null || echo 0)
	if ! command -v nft >/dev/null; then
		! command -v iptables >/dev/null || legacy=iptables
	elif grep -qsx filter /proc/net/ip_tables_names && command -v iptables-legacy >/dev/null; then
		legacy=iptables-legacy
	fi
	{
		! command -v nft >/dev/null || nft list ruleset
		[ -z "$legacy" ] || "$legacy" -S
	} | awk -v bridge="$bridge" -v routed="$routed" -v legacy="$legacy" '
	function named(list,   parts, i, n, p) {
		gsub(/[{}" ]/, "", list)
		n = split(list, parts, ",")
		for (i = 1; i <= n; i++) {
			p = parts[i]
			if (p == bridge || (p ~ /\*$/ && index(bridge, substr(p, 1, length(p) - 1)) == 1)) return 1
		}
		return 0
	}
	# Reports whether all traffic of one direction meets the conditions c. way is "i" for traffic
	# from the bridge, and "o" for replies to it.
	function applies(c, way,   side, not, value) {
		while (c != "") {
			if (match(c, /^(meta )?[io](if|ifname|brname) (!= )?("[^"]*"|[{][^}]*[}])/)) {
				value = substr(c, 1, RLENGTH)
				c = substr(c, RLENGTH + 2)
				sub(/^meta /, "", value)
				side = substr(value, 1, 1)
				not = value ~ / != /
				sub(/^[a-z]+ (!= )?/, "", value)
				if (side != way || named(value) == not) return 0
			} else if (match(c, /^ct state [a-z,]+/)) {
				value = substr(c, 1, RLENGTH)
				c = substr(c, RLENGTH + 2)
				if (value !~ (way == "i" ? "new" : "established")) return 0
			} else return 0
		}
		return 1
	}
	function judge(chain, way, depth,   i, r, at, verdict, w, inner) {
		for (i = 1; i <= count[chain] && depth < 20; i++) {
			r = rule[chain, i]
			gsub(/comment "[^"]*"|counter packets [0-9]+ bytes [0-9]+|counter|log( (prefix "[^"]*"|level [a-z]+|group [0-9]+|flags [a-z ]+))*/, "", r)
			gsub(/[ \t]+/, " ", r)
			gsub(/^ | $/, "", r)
			if (way == "o" && r ~ /^ct state vmap .*established : accept/) return "accept"
			if (!match(r, /(^| )(accept|drop|reject.*|return|(jump|goto) [^ ]+)$/)) continue
			at = RSTART
			verdict = substr(r, at)
			sub(/^ /, "", verdict)
			if (!applies(substr(r, 1, at - 1), way)) continue
			if (verdict == "accept") return verdict
			if (verdict == "return") return ""
			if (verdict ~ /^(jump|goto) /) {
				split(verdict, w, " ")
				split(chain, inner, " ")
				inner[0] = judge(inner[1] " " inner[2] " " inner[3] " " w[2], way, depth + 1)
				if (inner[0] != "" || w[1] == "goto") return inner[0]
				continue
			}
			return r
		}
		return ""
	}
	/^table /  { table = "nft " $2 " " $3; next }
	/^\tchain / { chain = table " " $2; next }
	/^\t}/     { chain = ""; next }
	chain != "" && /^\t\ttype / {
		if (/type filter hook forward/ && (routed || chain ~ /^nft bridge /) && chain !~ /^nft ip6 /) {
			base[++bases] = chain
			policy[chain] = /policy drop/ ? "policy drop" : "accept"
		}
		next
	}
	chain != "" && /^\t\t/ { rule[chain, ++count[chain]] = $0; next }
	# iptables -S
	/^-P FORWARD / && routed {
		base[++bases] = legacy " ip filter FORWARD"
		policy[base[bases]] = $3 == "DROP" ? "policy drop" : "accept"
	}
	/^-A / {
		chain = legacy " ip filter " $2
		r = substr($0, length($2) + 5)
		gsub(/-m comment --comment ("[^"]*"|[^ ]+) ?/, "", r)
		r = as_nft(r)
		rule[chain, ++count[chain]] = r
		chain = ""
	}
	function as_nft(r,   w, n, i, out, not) {
		n = split(r, w, " ")
		for (i = 1; i <= n; i++) {
			if (w[i] == "!") { not = "!= "; continue }
			if (w[i] == "-i" || w[i] == "-o") { sub(/\+$/, "*", w[i + 1]); out = out substr(w[i], 2) "ifname " not "\"" w[++i] "\" " }
			else if (w[i] == "-m" && (w[i + 1] == "conntrack" || w[i + 1] == "state")) i++
			else if (w[i] == "--ctstate" || w[i] == "--state") out = out "ct state " tolower(w[++i]) " "
			else if (w[i] == "-j" && w[i + 1] ~ /^(ACCEPT|DROP|REJECT|RETURN)$/) out = out tolower(w[++i])
			else if (w[i] == "-j" || w[i] == "-g") out = out (w[i] == "-g" ? "goto " : "jump ") w[++i]
			else if (w[i] == "--reject-with") i++
			else out = out w[i] " "
			not = ""
		}
		return out
	}
	END {
		for (b = 1; b <= bases; b++) {
			why = judge(base[b], "i", 0)
			if (why == "") why = policy[base[b]]
			if (why == "accept") why = judge(base[b], "o", 0)
			if (why == "") why = policy[base[b]]
			if (why != "accept") print base[b] "\t" why
		}
	}'
}

# find_dhcp_server prints which DHCP server serves the guests, or fails if none is known.
find_dhcp_server() {
	local index file
	if ss -Hlun 'sport = :67' | awk -v b="%$bridge:67" '$4 !~ /%/ || index($4, b) { found = 1 } END { exit !found }'; then
		echo "a DHCP server of this machine listens on $bridge"
		return
	fi
	index=$(cat "/sys/class/net/$bridge/ifindex" 2>/dev/null || true)
	file=$(sed -n 's/^NETWORK_FILE=//p' "/run/systemd/netif/links/$index" 2>/dev/null || true)
	if [ -n "$file" ] && grep -qiE '^DHCPServer=(yes|true|on|1)' "$file" 2>/dev/null; then
		echo "systemd-networkd serves DHCP on $bridge as soon as a guest is on it"
	elif [ -n "$(lan_port)" ] && ip -4 -o addr show dev "$bridge" | has ' dynamic '; then
		echo "$bridge has its own address from the LAN's DHCP server"
	elif [ "$range" = lan ] && [ -n "$(lan_port)" ]; then
		echo "you said that the LAN has a DHCP server"
	else
		return 1
	fi
}

# --- The checks

missing=()
report_ok() { printf 'ok       %-11s %s\n' "$1" "$2"; }
report_missing() {
	printf 'missing  %-11s %s\n' "$1" "$2"
	missing+=("$1")
}
check() {
	local out network port chain why
	missing=()
	if ! exists "$bridge"; then
		report_missing bridge "there is no interface $bridge"
	elif ! is_bridge "$bridge"; then
		report_missing bridge "$bridge is not a bridge; choose another name"
	elif ! is_up "$bridge"; then
		report_missing bridge "$bridge is down"
	else
		report_ok bridge "$bridge is up"
	fi
	port=$(lan_port)
	if [ -n "$uplink" ] && [ "$port" != "$uplink" ] && ! ports | has -xF "$uplink"; then
		report_missing uplink "$uplink is not on $bridge, so guests are not on its LAN"
	elif [ -n "$port" ] && ! is_up "$port"; then
		report_missing uplink "$port is down"
	elif [ -n "$port" ]; then
		report_ok uplink "$port connects $bridge to its LAN"
	else
		report_ok uplink "none: guests have a network of their own behind this machine"
	fi
	network=$(address_of "$bridge")
	if [ -z "$network" ]; then
		report_missing address "$bridge has no IPv4 address"
	else
		report_ok address "$network"
		out=$(overlapping_route "$network")
		if [ -n "$out" ]; then
			report_missing routes "the network of $network overlaps with $out"
		else
			report_ok routes "no other route leads into the network of $network"
		fi
	fi
	if forwarding; then
		report_ok forwarding "net.ipv4.ip_forward is 1"
	elif [ -n "$port$uplink" ]; then
		report_ok forwarding "not needed: the LAN's router forwards for guests"
	else
		report_missing forwarding "net.ipv4.ip_forward is 0, so guests reach this machine only"
	fi
	if [ "$(id -u)" != 0 ]; then
		report_missing firewall "only root can read the rules; run this with sudo"
	elif ! out=$(dropping_chains); then
		report_missing firewall "the rules cannot be read"
	elif [ -z "$out" ]; then
		report_ok firewall "no rule drops all of the guests' traffic or the replies to it"
	else
		while IFS=$'\t' read -r chain why; do
			report_missing firewall "$chain drops traffic of $bridge: $why"
		done <<<"$out"
	fi
	if out=$(find_dhcp_server); then
		report_ok guests "$out"
	elif [ -z "$range" ] || [ "$range" = lan ]; then
		report_missing guests "no DHCP server is known on $bridge; give free addresses with --range FIRST-LAST${port:+, or use --range lan if the LAN has a server}"
	elif [ -z "$network" ]; then
		report_missing guests "$bridge has no network that $range could be in"
	elif range_fits "$network"; then
		report_ok guests "$range is for guests"
	else
		report_missing guests "$range is not a free part of the network of $network"
	fi
	[ ${#missing[@]} = 0 ]
}
range_fits() { # ADDRESS/BITS
	local first last own
	read -r first last <<<"$(bounds "$1")"
	own=$(number "${1%/*}")
	((first < from && to < last && (own < from || to < own)))
}

# --- Main

if [ -n "$fix$undo" ]; then
	[ "$(id -u)" = 0 ] || die "only root can change the network" "run it with sudo"
	changes=$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")/validate_network_config_fix.sh
	[ -r "$changes" ] || die "$changes is missing; --fix and --undo need it" "copy both scripts into the same folder"
	# shellcheck source=scripts/validate_network_config_fix.sh
	. "$changes"
fi
if [ -n "$undo" ]; then
	[ -s "$record" ] || die "--fix has changed nothing for $bridge, or was already undone"
	say "These commands undo the changes of --fix:"
	undo_changes
	exit 0
fi
if ! check && [ -n "$fix" ]; then
	plan
	apply
	check || true
fi
[ ${#missing[@]} = 0 ] || exit 1
