package guestmesh

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/wg"
)

func TestGuestKeepsItsAddressesAndPeersInALiveMove(t *testing.T) {
	for _, overlap := range []bool{false, true} {
		t.Run(fmt.Sprint("claims overlap: ", overlap), func(t *testing.T) {
			w, dir := newWorld(t), t.TempDir()
			b := boot(t, dir, w.config())
			check(t, b.err)
			space, err := wg.NewSpace(netID, netip.Prefix{})
			check(t, err)
			slot4, slot6 := space.Candidate4(w.pin().identity(), 0), space.Address6(w.pin().identity())
			peer := encodeKey(meshKey("guest-two"))
			// step sends the statements, and checks that the guest is as reachable as before the move.
			step := func(what, peerAt string) {
				t.Helper()
				b.sendRound(w.host.MeshStatements(pub("olga")))
				if got := b.dev.addresses(); len(got) < 2 || !slices.Equal(got[:2], []netip.Addr{slot6, slot4}) {
					t.Fatalf("%s: the guest has the addresses %v, want %v and %v first", what, got, slot6, slot4)
				}
				testwait.UntilNil(t, 5*time.Second, what, func() error {
					if got := b.dev.String(); strings.Count(got, "\n") != 2 || !strings.Contains(got, " at "+peerAt) {
						return fmt.Errorf("the device has\n%swant the laptop, and the other guest at %s", got, peerAt)
					}
					return nil
				})
			}
			locate := func(at string) { b.Locate([]guestwire.Location{{Key: peer, At: netip.MustParseAddrPort(at)}}) }
			w.claim("one", crdt.Claim{MeshKey: b.key, Address: slot4.String(), Follows: true})
			locate("198.18.0.7:51820")
			step("before the move", "198.18.0.7")
			b.dev.Shake(wg.Key(meshKey("guest-two")), time.Now(), netip.AddrPort{})

			b.LeaveNode()
			if !overlap {
				check(t, w.node["one"].SetClaims(t.Context(), nil))
				w.publishAll(w.node["one"].ClaimStatements(w.id), nil)
			}
			b.Locate(nil)
			step("before the new host has named its node", "198.18.0.7")
			cfg := w.config()
			cfg.Mesh.Node = pub("three")
			b.JoinNode(*cfg.Mesh)
			step("before the new claim", "198.18.0.7")
			moved := crdt.Claim{Generation: 1, Home: crdt.Home{Node: pub("one"), Address: slot4.String()}, Follows: true}
			w.claim("three", moved)
			step("before the new claim has the key", "198.18.0.7")
			moved.MeshKey = b.key
			w.claim("three", moved)
			locate("198.18.0.7:51820") // the same by chance
			step("after the move", "198.18.0.7")
			if own := space.Address6(Pin{Node: pub("three"), Instance: w.id}.identity()); !slices.Contains(b.dev.addresses(), own) {
				t.Errorf("the guest has %v, but not %v of its new node", b.dev.addresses(), own)
			}
			testwait.UntilNil(t, 5*time.Second, "the old session is dropped, and the pin is saved", func() error {
				peers, err := b.dev.Peers()
				if slices.ContainsFunc(peers, func(p wg.Status) bool { return !p.Handshake.IsZero() }) {
					return errors.New("the guest uses a session that its new host does not know")
				}
				pin, _ := pinOf(cfg)
				return errors.Join(err, checkOrSavePin(dir, pin))
			})
			b.savingPin.Lock() // the folder is removed next
			defer b.savingPin.Unlock()
			if len(b.problems) > 0 {
				t.Errorf("the guest reported %q", b.problems)
			}
		})
	}
}
