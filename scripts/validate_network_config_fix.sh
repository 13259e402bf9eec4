# shellcheck shell=bash disable=SC2154 # validate_network_config.sh sets the variables
# Implements --fix and --undo for validate_network_config.sh. Each step is a command and its undo
# command. The undo command is recorded before the step runs.

record=/var/lib/formation/bridge-$bridge.undo
steps=() undos=()
step() { steps+=("$1") undos+=("$2"); }
write_file() { # PATH, the text on stdin
	[ ! -e "$1" ] || die "$1 exists already" "undo the earlier set-up first: $0 $bridge --undo"
	local text dir
	text=$(cat)
	dir=$(dirname "$1")
	[ -d "$dir" ] || step "mkdir -p $dir" "rmdir --ignore-fail-on-non-empty $dir"
	step "cat >$1 <<'END'"$'\n'"$text"$'\n'END "rm -f $1"
}

# undo_changes runs the recorded commands, one per line, in reverse order. After a failure the
# remaining ones stay in the record.
undo_changes() {
	local line
	while line=$(tail -n 1 "$record") && [ -n "$line" ]; do
		say "  $line"
		bash -c "$line" >&2 || die "this command failed; the rest of $record still has to be undone" "then run again: $0 $bridge --undo"
		sed -i '$d' "$record"
	done
	rm -f "$record"
	rmdir --ignore-fail-on-non-empty "$(dirname "$record")"
}

# settings_of INTERFACE prints the first file in which another tool configures the interface.
settings_of() {
	grep -rlswF -- "$1" /etc/network/interfaces /etc/network/interfaces.d /etc/systemd/network /run/systemd/network /etc/netplan 2>/dev/null |
		grep -v "/[0-9-]*formation-${bridge}[.-]" | head -n 1 || true
}

# check_uplink fails if moving the interface to the bridge could disconnect the machine.
check_uplink() {
	local alone="without --uplink, guests get a network of their own behind this machine" session file
	exists "$uplink" || die "there is no interface $uplink" "ip -brief link lists them"
	if default_route | has -F " dev $uplink "; then
		die "$uplink carries the default route, and its address is never moved by this command" "$alone" \
			"or set up $bridge over $uplink by hand, at the machine's own console"
	fi
	session=$({
		echo "${SSH_CONNECTION:-}" | awk '{ print $3 }'
		ss -Htnp state established 2>/dev/null | awk '/"sshd/ { sub(/:[0-9]+$/, "", $3); print $3 }'
	} | tr -d '[]' | sed 's/^::ffff://; s/%.*//' | sort -u)
	for a in $session; do
		! ip -o addr show dev "$uplink" | has -F " $a/" ||
			die "an SSH session comes in by $uplink, and its address is never moved by this command" "$alone"
	done
	[ -z "$(ip -o addr show dev "$uplink" scope global)" ] ||
		die "$uplink has an address, which it would lose on a bridge" "use an interface without one, or remove the address first; $alone"
	! ip -o link show | has -F "@$uplink:" || die "other interfaces are on top of $uplink" "use an interface of its own"
	[ ! -e "/sys/class/net/$uplink/wireless" ] || die "$uplink is wireless, and cannot be on a bridge" "$alone"
	! ip -o link show dev "$uplink" | has ' master ' || die "$uplink is on another bridge or bond" "ip link show dev $uplink"
	file=$(settings_of "$uplink")
	[ -z "$file" ] || die "$uplink is configured in $file" "remove it there first"
}

plan_bridge() {
	local existed='' file a n=200
	! exists "$bridge" || existed=1
	[ -z "$existed" ] || is_bridge "$bridge" || die "$bridge is not a bridge" "choose another name"
	file=$(settings_of "$bridge")
	[ -z "$file" ] || die "$bridge is configured in $file, which this command does not change" "add there what is missing: ${missing[*]}"
	[ -z "$uplink" ] || ports | has -xF "$uplink" || check_uplink
	a=$(address_of "$bridge")
	[ -z "$a" ] || [ -z "$address" ] || [ "$a" = "$address" ] || die "$bridge has the address $a already" "leave out --address"
	a=${a:-$address}
	if [ -z "$a" ] && [ -n "$uplink$(lan_port)" ]; then
		die "$bridge needs a free address of the LAN" "choose one, such as: --address 192.168.1.250/24"
	fi
	while [ -z "$a" ]; do
		((n < 250)) || die "192.168.200.0 to 192.168.249.0 are all in use" "choose a free address, such as: --address 172.30.0.1/24"
		[ -n "$(overlapping_route 192.168.$n.1/24)" ] || a=192.168.$n.1/24
		n=$((n + 1))
	done
	file=$(overlapping_route "$a")
	[ -z "$file" ] || die "the network of $a overlaps with $file" "choose another one with --address"
	read -r first last <<<"$(bounds "$a")"
	if [ -z "$range" ] || [ "$range" = lan ]; then
		# Use the upper half of the network, or the lower if the bridge's address is in the upper.
		from=$((first + (last - first + 1) / 2)) to=$((last - 1))
		(($(number "${a%/*}") < from)) || { from=$((first + 1)) to=$((first + (last - first) / 2)); }
		(($(number "${a%/*}") != to)) || to=$((to - 1))
	fi
	range_fits "$a" || die "$(dotted "$from")-$(dotted "$to") is not a free part of the network of $a" "choose other addresses with --range"

	# These undo commands are recorded first, so they run last.
	[ -z "$uplink" ] || is_up "$uplink" || step '' "ip link set dev $uplink down"
	if [ -z "$existed" ]; then
		step '' "! ip link show dev $bridge >/dev/null 2>&1 || ip link delete dev $bridge"
	else
		[ -z "$uplink" ] || step '' "ip link set dev $uplink nomaster"
		[ -n "$(address_of "$bridge")" ] || step '' "ip addr delete $a dev $bridge 2>/dev/null || ! ip -o addr show dev $bridge | grep -F ' $a '"
		is_up "$bridge" || step '' "ip link set dev $bridge down"
	fi
	if grep -qsx systemd-network /proc/[0-9]*/comm && command -v networkctl >/dev/null; then
		plan_networkd "$a"
	elif command -v ifup >/dev/null && [ -e /etc/network/interfaces ]; then
		plan_ifupdown "$a"
	else
		die "neither systemd-networkd nor ifupdown manages this machine's network" \
			"make the bridge $bridge with the address $a in the settings of the program that does, and run this check again"
	fi
}

plan_networkd() { # ADDRESS/BITS
	local at=/etc/systemd/network/05-formation-$bridge serve=''
	step '' 'networkctl reload'
	write_file "$at.netdev" <<-END
		[NetDev]
		Name=$bridge
		Kind=bridge
	END
	# A second DHCP server would disrupt the LAN.
	[ -n "$uplink$(lan_port)" ] || serve="
IPMasquerade=ipv4
DHCPServer=yes

[DHCPServer]
PoolOffset=$((from - first))
PoolSize=$((to - from + 1))"
	write_file "$at.network" <<-END
		[Match]
		Name=$bridge

		[Link]
		RequiredForOnline=no

		[Network]
		Address=$1
		ConfigureWithoutCarrier=yes
		LinkLocalAddressing=no
		IPv6AcceptRA=no$serve
	END
	[ -z "$uplink" ] || write_file "$at-uplink.network" <<-END
		[Match]
		Name=$uplink

		[Link]
		RequiredForOnline=no

		[Network]
		Bridge=$bridge
		LinkLocalAddressing=no
	END
	step 'networkctl reload' ''
}

plan_ifupdown() { # ADDRESS/BITS
	local at=/etc/network/interfaces.d/formation-$bridge more='' table=formation-$bridge
	grep -qE '^[[:space:]]*source(-directory)?[[:space:]]+(/etc/network/)?interfaces\.d' /etc/network/interfaces ||
		die "/etc/network/interfaces does not read the folder interfaces.d" "add the line: source /etc/network/interfaces.d/*"
	if [ -n "$uplink" ]; then
		more="
    pre-up ip link set dev $uplink up master $bridge"
	elif [ -z "$(lan_port)" ]; then
		for tool in nft dnsmasq; do
			command -v "$tool" >/dev/null || die "the command $tool is missing" "apt-get install nftables dnsmasq-base"
		done
		more="
    up nft 'add table ip $table; add chain ip $table post { type nat hook postrouting priority 100; }; flush chain ip $table post; add rule ip $table post ip saddr $1 oifname != \"$bridge\" masquerade'
    up $(command -v dnsmasq) --conf-file=/dev/null --port=0 --interface=$bridge --bind-interfaces --except-interface=lo --dhcp-range=$(dotted "$from"),$(dotted "$to") --dhcp-leasefile=/run/$table.leases --pid-file=/run/$table.pid
    down kill \$(cat /run/$table.pid) && rm -f /run/$table.pid /run/$table.leases
    down nft delete table ip $table"
	fi
	write_file "$at" <<-END
		auto $bridge
		iface $bridge inet static
		    address $1
		    pre-up ip link show dev $bridge >/dev/null 2>&1 || ip link add $bridge type bridge$more
	END
	step "ifup $bridge" "ifdown --force --ignore-errors $bridge"
}

plan_forwarding() {
	write_file "/etc/sysctl.d/60-formation-$bridge.conf" <<<"net.ipv4.ip_forward = 1"
	step 'sysctl -q -w net.ipv4.ip_forward=1' 'sysctl -q -w net.ipv4.ip_forward=0'
}

# A unit inserts the rules at each boot, after the firewall services have loaded theirs.
plan_firewall() {
	local tool family table chain add out lines='' unit=formation-$bridge.service comment=formation-$bridge
	while IFS=$' \t' read -r tool family table chain _; do
		if [ "$tool" != nft ]; then
			for out in "-i $bridge" "-o $bridge -m conntrack --ctstate ESTABLISHED,RELATED"; do
				out="FORWARD $out -m comment --comment $comment -j ACCEPT"
				step "$tool -I $out" "$tool -D $out"
				lines+="ExecStart=$(command -v "$tool") -I $out"$'\n'
			done
			continue
		fi
		step '' "nft -a list chain $family $table $chain | sed -n 's/.*comment \"$comment\" # handle //p' | xargs -r -n 1 nft delete rule $family $table $chain handle"
		for add in "iifname \"$bridge\"" "oifname \"$bridge\" ct state established,related"; do
			[ "$family" != bridge ] || add="meta ${add:0:1}brname \"$bridge\""
			add="'insert rule $family $table $chain $add accept comment \"$comment\"'"
			step "nft $add" ''
			lines+="ExecStart=$(command -v nft) $add"$'\n'
		done
	done <<<"$1"
	[ -d /lib/systemd/system ] || die "without systemd, this command cannot keep firewall rules over a reboot" \
		"let $bridge through in the firewall's own settings: accept what comes from it, and answers to it"
	write_file "/etc/systemd/system/$unit" <<-END
		[Unit]
		Description=Let guests on $bridge through this machine's firewall
		After=network.target nftables.service ufw.service firewalld.service docker.service

		[Service]
		Type=oneshot
		RemainAfterExit=yes
		$lines
		[Install]
		WantedBy=multi-user.target
	END
	add=/etc/systemd/system/multi-user.target.wants
	[ -d $add ] || step "mkdir -p $add" "rmdir --ignore-fail-on-non-empty $add"
	step "ln -s ../$unit $add/$unit" "rm -f $add/$unit"
}

plan() {
	local rules
	case " ${missing[*]} " in
	*" routes "*) die "$bridge has a network that the machine reaches elsewhere" "give $bridge another address where it is configured" ;;
	*" bridge "* | *" uplink "* | *" address "* | *" guests "*) plan_bridge ;;
	esac
	forwarding || [ -n "$uplink$(lan_port)" ] || plan_forwarding
	rules=$(dropping_chains)
	[ -z "$rules" ] || plan_firewall "$rules"
}

apply() {
	local i before answer
	say "These commands set up what is missing:"
	for i in "${steps[@]}"; do [ -z "$i" ] || printf '%s\n' "$i" | sed 's/^/  /' >&2; done
	if [ -z "$yes" ]; then
		printf 'Run them? [y/N] ' >&2
		read -r answer || answer=
		[[ $answer =~ ^[Yy]([Ee][Ss])?$ ]] || die "nothing was changed" "--yes skips the question"
	fi
	before=$(default_route)
	mkdir -p "$(dirname "$record")"
	for i in "${!steps[@]}"; do
		[ -z "${undos[i]}" ] || printf '%s\n' "${undos[i]}" >>"$record"
		[ -z "${steps[i]}" ] || bash -euc "${steps[i]}" >&2 || {
			say "This command failed, so all changes are undone:"
			undo_changes
			die "$bridge is not set up"
		}
	done
	# The network manager applies the settings asynchronously.
	for ((i = 0; i < 100; i++)); do
		check >/dev/null && break
		read -rt 0.1 <> <(:) || true
	done
	if [ "$(default_route)" != "$before" ]; then
		say "The default route has changed, so all changes are undone:"
		undo_changes
		die "$bridge is not set up"
	fi
	say "To undo this: $0 $bridge --undo"
}
