package main_test

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/owner/data/rollback"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/overview"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// In these situations, a node that the app needs is gone.

func (s *situation) firstOfTwoDies() {
	first, second := s.startTwoServers()
	s.must(s.run((*form).shipOnNewDisk))
	s.awaitAttention("a takeover needs its owner")
	s.must(first.kill())
	s.awaitAttention("web needs a takeover by its owner", "n1 does not answer", "n2 is cut off")
	err := s.run(func(f *form) error {
		_, err := rollback.ToRelease(f.ctx, f.client, rollback.ReleaseRequest{Instance: f.instance})
		return err
	})
	s.require(strings.Contains(fmt.Sprint(err), "may have the disk of release 1"), "a rollback without the holder ends with: %v", err)
	s.takeOver()
	s.writeAndCheckRows(second)
	s.awaitAttention("web cannot be reached by visitors: no ingress serves http://web.", "web has no copy in step", "n1 does not answer", "n2 is cut off")
}

func (s *situation) lastIngressIsGone() {
	only := s.shipAndAwaitStandbys(0)
	only.cfg.Ingress = false
	s.must(errors.Join(only.kill(), s.start(only)))
	s.awaitAttention("web cannot be reached by visitors", "exists on one node only")
}

func (s *situation) waitBeginsAtTheDeath() {
	s.must(s.shipAndAwaitStandbys(2).kill())
	s.must(s.run(func(f *form) error { return await.Running(f.ctx, f.client, f.instance, true) }))
	s.require(s.holder() != nil, "the wait has ended while no node runs the app")
}

// The app is stopped meanwhile, so that the holder cannot carry the rollback out.
func (s *situation) holderDiesBeforeRollback(returns bool) {
	holder := s.shipAndAwaitStandbys(2)
	s.must(s.run((*form).shipOnNewDisk))
	copiedDisk := holder.vms.Ready()[0].Incarnation
	s.writeAndCheckRows(holder)
	s.awaitStandbys(2)
	setPhase := func(phase appspec.Phase) {
		s.must(s.run(func(f *form) error {
			return edit.Spec(f.ctx, f.client, f.instance, func(s *appspec.Spec) { s.Phase = phase })
		}))
	}
	setPhase(appspec.PhaseStopped)
	s.must(s.run(func(f *form) error {
		_, err := rollback.ToRelease(f.ctx, f.client, rollback.ReleaseRequest{Instance: f.instance})
		return err
	}))
	s.must(errors.Join(retry(s.checkAgreement), holder.kill()))
	setPhase(appspec.PhaseRunning)
	<-time.After(time.Minute) // both standbys try
	s.awaitAttention("only its former node has disk", "web lacks a copy", holder.cfg.Name+" does not answer")
	if returns {
		s.must(s.start(holder))
	} else {
		s.must(s.run((*form).rollBack))
	}
	s.require((s.awaitAnotherHolder(nil) == holder) == returns, "a node without the disk runs the app")
	s.require(returns || s.holder().vms.Ready()[0].Incarnation == copiedDisk, "the standby has given its disk up")
	s.writeAndCheckRows(s.holder())
}

func (s *situation) serverIsInstalledAnew() {
	_, second := s.startTwoServers()
	nameBoth := func(f *form) error {
		_, err := hosting.Resolve(f.ctx, f.client, client.Hosts{"n1", "n2"}, []stmt.Key{s.nodes[0].key, second.key}, nil)
		return err
	}
	s.must(second.kill())
	heir := s.add(func(c *config.Config) { c.Name = "n2" })
	s.await(func(f *form) error {
		if err := nameBoth(f); err != nil || !strings.Contains(s.said, heir.key.String()+" in place of n2") {
			return fmt.Errorf("naming the hosts says %q (%v)", s.said, err)
		}
		if all, err := overview.Read(f.ctx, f.client); !strings.Contains(fmt.Sprint(all.Attention), heir.key.String()+" has the same name") {
			return fmt.Errorf("no remedy names the new node: %v (%v)", all.Attention, err)
		}
		return nil
	})
}
