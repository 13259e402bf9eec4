package wg

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"
)

// want is like set, without a transcript.
func (s *story) want(peers ...Peer) {
	if err := s.mesh.Set(peers); err != nil {
		s.t.Error(err)
	}
}

// renewed lets time pass, and returns how often peer 1 was added anew with a handshake.
func (s *story) renewed(d time.Duration) int {
	time.Sleep(d)
	synctest.Wait()
	return len(s.dev.Touched()) / 3 // added, keepalive on, keepalive off; a removal before them is rounded away
}

func TestSessionFollowsAFixedEndpoint(t *testing.T) {
	for name, move := range map[string]func(*story, Peer){
		"the peer has moved": func(s *story, p Peer) {
			p.Endpoint = at(2)
			s.want(p)
		},
		"the peer was missing for a moment": func(s *story, p Peer) {
			s.want()
			s.renewed(time.Second)
			s.want(p)
		},
		"this device has moved": func(s *story, _ Peer) { s.mesh.RenewSessions() },
	} {
		t.Run(name, func(t *testing.T) {
			runStory(t, func(s *story) {
				p := peer(s.space, 1)
				p.Endpoint, p.Fixed = at(1), true
				s.want(p)
				s.renewed(0)
				s.dev.Shake(p.Key, time.Now(), netip.AddrPort{})
				move(s, p)
				if n := s.renewed(0); n != 1 {
					s.t.Errorf("%d renewals at once", n)
				}
				if peers, _ := s.dev.Peers(); !peers[0].Handshake.IsZero() || peers[0].Keepalive != 0 || len(peers[0].Addresses) != 2 {
					s.t.Errorf("after the renewal the device has %+v", peers)
				}
				if n := s.renewed(1500 * time.Millisecond); n != 1 {
					s.t.Errorf("%d renewals after a lost handshake", n)
				}
				s.dev.Shake(p.Key, time.Now(), netip.AddrPort{})
				if n := s.renewed(time.Hour); n != 0 {
					s.t.Errorf("%d renewals of a session that works", n)
				}
			}, "")
		})
	}
}

func TestRenewalsEndAndSpareUnusedPeers(t *testing.T) {
	runStory(t, func(s *story) {
		used, unused := peer(s.space, 1), peer(s.space, 2)
		used.Endpoint, used.Fixed, unused.Endpoint, unused.Fixed = at(1), true, at(1), true
		s.want(used, unused)
		s.renewed(0)
		s.dev.Shake(used.Key, time.Now(), netip.AddrPort{})
		s.mesh.RenewSessions()
		time.Sleep(time.Hour)
		if touched := s.dev.Touched(); len(touched) != 4*maxRenewals {
			s.t.Errorf("touched %v, want %d renewals of the first peer", touched, maxRenewals)
		}
	}, "")
}
