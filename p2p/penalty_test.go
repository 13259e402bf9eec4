package p2p

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
)

// One offence has no effect. Many ban a peer for minutes, and afterwards fewer suffice.
func TestPenalties(t *testing.T) {
	now := time.Unix(0, 0)
	p := newPenalties(func() time.Time { return now })
	offend := func(n int) (out bool) {
		for range n {
			out, _ = p.addOffence("a", "shape")
		}
		return out
	}
	if offend(banScore-1) || p.remainingBan("a") != 0 {
		t.Fatal("the peer was banned before it reached banScore")
	}
	if out, fresh := p.addOffence("a", "size"); !out || !fresh {
		t.Fatal("the peer was not newly banned on reaching banScore")
	}
	if out, fresh := p.addOffence("a", "size"); !out || fresh {
		t.Fatal("a further offence should leave the peer banned without starting a new ban")
	}
	if d := p.remainingBan("a"); d < penaltyHalfLife || d > 2*penaltyHalfLife {
		t.Errorf("the ban lasts %v, want 1 to 2 half-lives", d)
	}
	if n, by := p.banStats(); n != 1 || by["shape"] != banScore-1 || by["size"] != 2 {
		t.Errorf("wrong ban statistics: %d peers banned, offences %v", n, by)
	}
	if p.remainingBan("b") != 0 {
		t.Error("a peer without offences is banned")
	}
	now = now.Add(p.remainingBan("a") + time.Second)
	if p.remainingBan("a") != 0 {
		t.Error("the ban did not expire")
	}
	if !offend(banScore - unbanScore + 1) {
		t.Error("earlier offences did not count towards a second ban")
	}
	offend(1000)
	if p.remainingBan("a") > 3*penaltyHalfLife {
		t.Errorf("after 1000 offences the ban lasts %v, want at most 3 half-lives", p.remainingBan("a"))
	}
	now = now.Add(24 * time.Hour)
	if offend(banScore-1) || p.remainingBan("a") != 0 {
		t.Error("offences from a day ago still count")
	}
	// Many fake peers do not evict the banned one.
	offend(10)
	for i := range 2 * penaltyPeers {
		p.addOffence(peer.ID(fmt.Sprint(i)), "shape")
	}
	if len(p.peers) > penaltyPeers || p.remainingBan("a") == 0 {
		t.Errorf("%d peers are tracked and a is banned for %v; want at most penaltyPeers, with a still banned", len(p.peers), p.remainingBan("a"))
	}
}

// A repeat offender is disconnected, gets the reason when it reconnects, and is not dialled.
func TestRepeatOffendersAreBanned(t *testing.T) {
	a, _ := start(t, nil)
	b, _ := start(t, nil)
	if _, err := b.Connect(ctxT(t), tcpAddr(t, a)); err != nil {
		t.Fatal(err)
	}
	eventually(t, "both are peers", func() bool { return len(a.Peers()) == 1 && len(b.Peers()) == 1 })
	a.Offence(b.ID(), "shape")
	if len(a.Peers()) != 1 {
		t.Fatal("the peer was disconnected after a single offence")
	}
	for range int(banScore) {
		a.Offence(b.ID(), "shape")
	}
	eventually(t, "the offender is disconnected", func() bool { return len(a.Peers()) == 0 && len(b.Peers()) == 0 })
	var refused *RefusedError
	if _, err := b.Connect(ctxT(t), tcpAddr(t, a)); !errors.As(err, &refused) || !refused.ByPeer || !strings.Contains(refused.Reason, "broke the rules") {
		t.Errorf("the banned peer's Connect returned %v, want a refusal with the reason", err)
	}
	if _, err := a.Connect(ctxT(t), tcpAddr(t, b)); err == nil {
		t.Error("the node connected to a banned peer")
	}
	if st := a.Stats(); st.Refused != 1 || st.Offences["shape"] != uint64(banScore)+1 {
		t.Errorf("refused %d, offences %v", st.Refused, st.Offences)
	}
}
