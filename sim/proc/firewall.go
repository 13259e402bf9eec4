package proc

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/formthefog/formation/internal/lists"
)

// nodeAddress returns the IP address of a node. 44.128.0.0/16 is reserved for experiments, and
// libp2p treats it as public.
func nodeAddress(n int) netip.Addr { return netip.AddrFrom4([4]byte{44, 128, 0, byte(n + 1)}) }

// firewall describes the packets that a node drops.
type firewall struct {
	from     []netip.Addr           // senders whose packets are all dropped
	loss     float64                // of the rest
	lossFrom map[netip.Addr]float64 // of single senders' packets
}

const lossUnit = 10_000

// nftRules returns an nft script that replaces any earlier rules with this firewall.
func (w firewall) nftRules() string {
	var b strings.Builder
	b.WriteString("table inet formsim\ndelete table inet formsim\ntable inet formsim {\n\tchain in {\n\t\ttype filter hook input priority 0;\n")
	if len(w.from) > 0 {
		fmt.Fprintf(&b, "\t\tip saddr { %s } drop\n", lists.Join(w.from, ", ", netip.Addr.String))
	}
	for _, from := range slices.SortedFunc(maps.Keys(w.lossFrom), netip.Addr.Compare) {
		b.WriteString(dropRule("ip saddr "+from.String(), w.lossFrom[from]))
	}
	b.WriteString(dropRule(`iifname != "lo"`, w.loss) + "\t}\n}\n")
	return b.String()
}

// dropRule returns the rule that drops a share of the packets that match, or "".
func dropRule(match string, share float64) string {
	switch n := int(share*lossUnit + 0.5); {
	case n >= lossUnit: // numgen cannot express that
		return "\t\t" + match + " drop\n"
	case n > 0:
		return fmt.Sprintf("\t\t%s numgen random mod %d < %d drop\n", match, lossUnit, n)
	}
	return ""
}
