package main_test

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/logs"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
)

// shipBorrower puts an app of 2 GiB on a first node that offers 1 GiB.
func (s *situation) shipBorrower() *node {
	first := s.nodes[0]
	small(&first.cfg)
	s.must(errors.Join(first.kill(), s.start(first)))
	s.must(s.run(func(f *form) error { f.memory, f.borrowed = 2<<30, 1536<<20; return f.shipFiles() }))
	s.writeAndCheckRows(first)
	return first
}

func (s *situation) borrowerOutgrowsHost() {
	first := s.shipBorrower()
	s.add(small)
	s.awaitStandbys(1)
	first.vms.SetMemoryUse(1500<<20, 1350<<20)
	s.awaitAttention("n1 is short of memory", "a takeover needs its owner")
	<-time.After(time.Minute)
	s.require(s.holder() == first, "the app has left for a node that is just as small")

	s.must(s.run(func(f *form) error {
		events := logs.RecentEvents(f.ctx, f.client, api.HistoryOptions{Instance: f.instance.ID})
		s.require(strings.Contains(fmt.Sprint(events), "is short of memory, and moves web/0"), "the events are %v", events)
		return nil
	}))

	large := s.add(func(*config.Config) {})
	s.require(s.awaitAnotherHolder(first) == large, "a small node runs the app")
	s.writeAndCheckRows(large)
	<-time.After(time.Minute)
	s.awaitAttention()
	s.require(s.holder() == large, "the app has moved back")
}

func (s *situation) hostRunsOutOfMemory() {
	only := s.shipBorrower()
	only.vms.SetMemoryUse(1500<<20, 1400<<20)
	s.await(func(f *form) error {
		reason := f.client.WithDetails(f.ctx, f.instance).Reason
		if !strings.Contains(reason, "its host ran out of memory: it used 1400 MiB, and has reserved 512 MiB") {
			return fmt.Errorf("the status says: %s", reason)
		}
		return nil
	})
	only.vms.SetMemoryUse(600<<20, 590<<20) // other programs take the memory, and the app keeps to its reservation
	s.writeAndCheckRows(s.awaitAnotherHolder(nil))
	for range 100 {
		<-time.After(time.Second / 2)
		s.require(s.holder() == only, "the host has stopped an app within its reserved memory")
	}
}

func (s *situation) idleAppGetsCheckpoint() {
	s.shipAndAwaitStandbys(2)
	<-time.After(80 * time.Second) // its copies rest
	s.must(s.run((*form).createCheckpoint))
	<-time.After(3 * time.Second)
	found, err := filepath.Glob(filepath.Join(s.dir, "n?", config.VMFolder, "*", "*", "checkpoints", "saved"))
	s.require(err == nil && len(found) == 3, "the nodes have %q (%v)", found, err)
}
