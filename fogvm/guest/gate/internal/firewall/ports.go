package firewall

import (
	"slices"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/fogvm/guestwire"
)

// PortsOf returns the ports for Rules: the app's, and those that an ingress connects to. The site's own port
// is not public, because the host could send and read plain HTTP there.
func PortsOf(spec *appspec.Spec, app []guestwire.Port) []guestwire.Port {
	site, hasSite := reach.SitePort(spec)
	all := slices.Clone(app)
	for i, p := range all {
		if hasSite && p.Port == site.Number && p.Proto != "udp" {
			all[i].Public = false
		}
	}
	for _, p := range reach.IngressPorts(spec) {
		if open := (guestwire.Port{Port: p.Number, Proto: p.Proto, Public: true}); !slices.Contains(all, open) {
			all = append(all, open)
		}
	}
	return all
}
