package grant

import (
	"crypto/x509"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/fogvm/confidential/attest/hardware"
	"github.com/formthefog/formation/internal/lists"
)

// maxOffered limits the lists that Refresh verifies.
const maxOffered = 256

// Refresh returns a copy of g with the time now, and with the newest revocation list of each family. offered may
// come from anybody. vendor verifies them, and remembers the newest.
//
// Guests judge the lists at the grant's time, and refuse all evidence if a list is out of date. So the time
// stops at the end of such a list, and isCurrent is false. It is also false without a list.
func Refresh(g *appspec.Grant, now time.Time, offered [][]byte, vendor hardware.Cache) (_ *appspec.Grant, isCurrent bool, err error) {
	for _, der := range slices.Concat(g.RevocationLists, offered[:min(len(offered), maxOffered)]) {
		_ = vendor.Import(der) // the cache has no use for a forged list
	}
	verified, err := vendor.Export()
	if err != nil {
		return nil, false, err
	}
	var lists []*x509.RevocationList
	for _, der := range slices.Concat(g.RevocationLists, verified) {
		list, err := x509.ParseRevocationList(der)
		if err != nil {
			continue // a chip's certificate
		}
		at := slices.IndexFunc(lists, func(l *x509.RevocationList) bool { return l.Issuer.String() == list.Issuer.String() })
		_, isAccepted := g.Firmware[familyOf(list)]
		isGranted := slices.ContainsFunc(g.RevocationLists, func(own []byte) bool { return slices.Equal(own, der) })
		if at < 0 && (isAccepted || isGranted) {
			lists = append(lists, list)
		} else if at >= 0 && list.ThisUpdate.After(lists[at].ThisUpdate) {
			lists[at] = list
		}
	}
	next, until := *g, now
	next.RevocationLists = nil
	for _, list := range lists {
		next.RevocationLists = append(next.RevocationLists, list.Raw)
		if list.NextUpdate.Before(until) {
			until = list.NextUpdate
		}
	}
	next.Time = uint64(max(until.Unix(), 0))
	return &next, len(lists) > 0 && until.Equal(now), nil
}

// familyOf returns the family of a root whose name is such as ARK-Genoa.
func familyOf(list *x509.RevocationList) string {
	family, _ := lists.Find(families, func(f string) bool { return list.Issuer.CommonName == "ARK-"+f })
	return family
}
