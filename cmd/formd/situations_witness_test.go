package main_test

import (
	"path/filepath"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/app/secrets"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
)

// These situations have a node that only votes.

func (s *situation) witnessVotes() {
	first, second := s.startTwoServers()
	witness := s.add(onlyVotes)
	s.awaitAttention()
	s.must(s.run(func(f *form) error {
		readers, err := secrets.Set(f.ctx, f.client, f.instance, "TOKEN", []byte("tulip"), nil)
		s.require(readers == 2, "%d nodes are said to read a secret (%v)", readers, err)
		return err
	}))
	s.must(s.run(func(f *form) error {
		_, err := admin.PlanForget(f.ctx, f.client, admin.ForgetRequest{Node: witness.cfg.Name, Force: true})
		return err
	}))
	s.require(strings.Contains(s.said, "a takeover needs its owner"), "a plan to remove the witness says only: %s", s.said)
	s.must(s.run(func(f *form) error {
		return f.updateSettings(ship.Settings{On: client.Hosts{"n1", "n2"}})
	}))
	s.require(strings.Contains(s.said, "a takeover needs its owner"), "hosts without the witness give only: %s", s.said)
	s.awaitAttention("a takeover needs its owner")
	s.must(s.run(func(f *form) error { return f.updateSettings(ship.Settings{On: client.Hosts{"n1", "n2", "n3"}}) }))
	s.awaitAttention()
	s.must(first.kill())
	s.require(s.awaitAnotherHolder(first) == second, "the second server does not run the app")
	s.writeAndCheckRows(second)
	files, err := filepath.Glob(filepath.Join(witness.cfg.Data, config.VMFolder, "*", "*"))
	s.require(err == nil && len(files) == 0, "the witness keeps %v (%v)", files, err)
	files, err = filepath.Glob(filepath.Join(witness.cfg.Data, "secrets", "*"))
	s.require(err == nil && len(files) == 0, "the witness has secrets: %v (%v)", files, err)
}

func onlyVotes(c *config.Config) { c.Witness, c.CPUs, c.Memory, c.Disk = true, 0, 0, 0 }

func (s *situation) shipThroughWitness() {
	witness := s.add(onlyVotes)
	s.must(s.awaitNodes())
	slices.Reverse(s.nodes) // the laptop asks the first
	s.must(s.run((*form).shipFiles))
	s.must(s.run(func(f *form) error {
		packs, err := witness.api.Packs(f.ctx)
		s.require(len(packs) == 0, "the witness has %+v", packs)
		return err
	}))
}
