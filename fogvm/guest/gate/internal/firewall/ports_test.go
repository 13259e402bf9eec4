package firewall

import (
	"fmt"
	"testing"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/fogvm/guestwire"
)

func TestTheHostReachesTheTLSPortInPlaceOfTheSite(t *testing.T) {
	spec := &appspec.Spec{Grant: &appspec.Grant{}, Expose: []string{"80/udp public", "80/tcp public", "81/tcp public", "82/tcp"}}
	app := []guestwire.Port{{Port: 80, Proto: "udp", Public: true}, {Port: 80, Proto: "tcp", Public: true}, {Port: 81, Proto: "tcp"}, {Port: 82, Proto: "tcp"}}
	var open []string
	for _, p := range PortsOf(spec, app) {
		if p.Public {
			open = append(open, fmt.Sprint(p.Port, "/", p.Proto))
		}
	}
	if got := fmt.Sprint(open); got != "[80/udp 81/tcp 65443/tcp]" {
		t.Errorf("the host reaches %s", got)
	}
}
