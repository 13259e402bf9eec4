package main_test

import (
	"context"
	"errors"
	"strings"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
)

// In these situations, some nodes are too small for the app.

func (s *situation) bigServerDies() {
	big := s.shipAndAwaitStandbys(0)
	s.add(small)
	s.add(small)
	s.awaitStandbys(2)
	s.must(s.run(func(f *form) error { f.memory = 2 << 30; return f.shipFiles() }))
	s.require(strings.Contains(s.said, "no standby has room for web at its new size"), "the ship says only: %s", s.said)
	s.awaitAttention("web would stay down if its node died")
	s.writeAndCheckRows(big)
	s.awaitStandbys(2)

	invite, err := big.api.Invite(context.Background(), api.InviteRequest{Roles: []string{"node", "owner"}})
	s.must(errors.Join(err, big.kill()))
	s.awaitAttention("web lacks room for its replicas: replica 0 has its data on n", "web lacks a copy", "n1 does not answer")
	s.must(s.run((*form).backUp))
	rented := s.add(func(c *config.Config) { c.Memory, c.Join = 6<<30, invite.Ticket })
	s.require(s.awaitAnotherHolder(big) == rented, "a small node runs the app")
	s.writeAndCheckRows(rented)
	s.must(s.run((*form).restore))
	s.rows &^= 1 << s.written
	s.writeAndCheckRows(rented)
}

func (s *situation) smallServersJoin() {
	s.must(s.run(func(f *form) error { f.memory = 2 << 30; return f.shipFiles() }))
	big := s.holder()
	s.writeAndCheckRows(big)
	s.add(small)
	s.add(small)
	s.awaitStandbys(2)
	s.awaitAttention("web would stay down if its node died")

	s.must(big.kill())
	rented := s.add(func(c *config.Config) { c.Bootstrap = []string{s.nodes[1].address} }) // its ticket names only the dead node
	s.require(s.awaitAnotherHolder(big) == rented, "a small node runs the app")
	s.writeAndCheckRows(rented)
}

func (s *situation) volumeOutgrowsStandby() {
	holder := s.shipAndAwaitStandbys(0)
	standby := s.add(small)
	s.awaitStandbys(1)
	s.must(s.run(func(f *form) error { f.volume = 10 << 30; return f.shipFiles() }))
	s.require(strings.Contains(s.said, "no standby has room for web at its new size"), "the ship says only: %s", s.said)
	s.awaitAttention("the copy on n2 is behind: its node offers 8 GiB of disk, and would need 11 GiB")
	self, err := standby.api.Node(context.Background())
	s.require(err == nil && self.Node.Disk == 8<<30, "the standby offers %d bytes (%v)", self.Node.Disk, err)
	s.writeAndCheckRows(holder)
	s.add(func(*config.Config) {})
	s.awaitStandbys(1)
}
