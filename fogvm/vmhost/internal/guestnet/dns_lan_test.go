package guestnet

import (
	"testing"

	"github.com/miekg/dns"
)

func TestOnlyTheOperatorsGuestsLookUpTheLAN(t *testing.T) {
	reverse := func(address string) string {
		name, err := dns.ReverseAddr(address)
		if err != nil {
			t.Fatal(err)
		}
		return name
	}
	for record, isHidden := range map[string]bool{
		"nas.lan. A 192.168.1.5":                  true,
		"nas.lan. AAAA fd00::5":                   true,
		reverse("192.168.1.5") + " PTR nas.lan.":  true,
		reverse("fd00::5") + " PTR nas.lan.":      true,
		"allowed.lan. A 10.1.0.5":                 false,
		reverse("10.1.0.5") + " PTR allowed.lan.": false,
		"shop.test. A 192.0.2.1":                  false,
		"2.0.0.127.spammers.test. A 127.0.0.2":    false,
		"shop.test. MX 10 mail.test.":             false,
	} {
		for _, hidesLAN := range []bool{true, false} {
			rr, err := dns.NewRR(record)
			if err != nil {
				t.Fatal(err)
			}
			r := resolver{hides: (&forwarder{hidesLAN: hidesLAN, allowed: mustParsePrefixes("10.1.0.0/16")}).hidesAddress}
			q := new(dns.Msg).SetQuestion(rr.Header().Name, rr.Header().Rrtype)
			if got := r.hideLAN(q, &dns.Msg{Answer: []dns.RR{rr}}); (len(got.Answer) == 0) != (isHidden && hidesLAN) {
				t.Errorf("%s, with hidesLAN %v: %v", record, hidesLAN, got.Answer)
			}
		}
	}
}
