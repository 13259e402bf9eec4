package dns

import (
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/miekg/dns"
)

// answerReverse answers a reverse lookup of a mesh address.
func (z *zone) answerReverse(m *dns.Msg, name string, kind uint16, scope string) {
	apex, between, ok := z.reverseZone(name)
	if !ok {
		m.Rcode = dns.RcodeRefused
		return
	}
	m.Authoritative = true
	rrs := z.pointers.get(name)
	switch {
	case name == apex && kind == dns.TypeSOA:
		m.Answer = z.soaRecords(apex)
	case name == apex && kind == dns.TypeNS:
		m.Answer, m.Extra = z.nsRecords(apex), z.glueRecords()
	case rrs != nil && kind == dns.TypePTR:
		m.Answer = rrs
		host := rrs[0].(*dns.PTR).Ptr
		if short, ok := strings.CutSuffix(host, dns.CanonicalName(scope)+z.apex); ok && scope != "" {
			m.Answer = []dns.RR{&dns.PTR{Hdr: recordHeader(name, dns.TypePTR), Ptr: short + z.apex}}
		}
	default:
		if rrs == nil && !between {
			m.Rcode = dns.RcodeNameError
		}
		m.Ns = z.soaRecords(apex)
	}
}

// reverseFamilies describes reverse names. width is the number of address bits per label.
var reverseFamilies = []struct {
	suffix string
	width  int
	zero   netip.Addr
}{
	{"in-addr.arpa.", 8, netip.IPv4Unspecified()},
	{"ip6.arpa.", 4, netip.IPv6Unspecified()},
}

// reverseZone finds the mesh's reverse zone that contains name. A prefix that ends within a label
// spans several zones. between is true for the apex and for names between the apex and a full
// address. Such a name must not be denied, because the denial would cover all names below it.
func (z *zone) reverseZone(name string) (apex string, between, ok bool) {
	for _, f := range reverseFamilies {
		above, is := strings.CutSuffix("."+name, "."+f.suffix)
		if !is {
			continue
		}
		labels := strings.Split(strings.TrimPrefix(above, "."), ".")
		slices.Reverse(labels)
		bits := f.zero.AsSlice()
		good := 0
		for good < len(labels) && good < 8*len(bits)/f.width && putLabel(bits, f.width, good, labels[good]) {
			good++
		}
		at, _ := netip.AddrFromSlice(bits)
		for _, p := range z.reverse {
			n := (p.Bits() + f.width - 1) / f.width
			if p.Addr().BitLen() != at.BitLen() || good < n || !p.Contains(at) {
				continue
			}
			top := slices.Clone(labels[:n])
			slices.Reverse(top)
			return strings.Join(append(top, f.suffix), "."), good == len(labels) && good < 8*len(bits)/f.width, true
		}
	}
	return "", false, false
}

// putLabel parses a label of width bits into position n of address, counted from the left. It
// reports whether the label is valid.
func putLabel(address []byte, width, n int, label string) bool {
	base := 10
	if width == 4 {
		base = 16
	}
	v, err := strconv.ParseUint(label, base, width)
	if err != nil || strconv.FormatUint(v, base) != label {
		return false
	}
	at := n * width
	address[at/8] |= byte(v) << (8 - width - at%8)
	return true
}
