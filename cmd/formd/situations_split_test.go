package main_test

import (
	"fmt"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/lifecycle"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/internal/fence"
	"github.com/formthefog/formation/store/run"
)

// split runs commands on the holder while the other nodes are down, and others on those while the holder is down.
func (s *situation) split(withHolder, without func()) {
	holder := s.holder()
	others := slices.DeleteFunc(slices.Clone(s.nodes), func(n *node) bool { return n == holder })
	s.must(retry(s.checkAgreement))
	for _, n := range others {
		s.must(n.kill())
	}
	withHolder()
	s.must(holder.kill())
	for _, n := range others {
		s.must(s.start(n))
	}
	without()
	s.must(s.start(holder))
	s.must(s.awaitNodes())
	s.must(retry(s.checkAgreement))
}

func (s *situation) fenceMeetsDeletion(bringBack func(*form) error) {
	limit := fence.Fence{Egress: "a.test"}
	s.shipAndAwaitStandbys(1)
	s.split(func() {
		s.must(s.run(func(f *form) error { return f.changeFence(fence.Change{Egress: &limit.Egress}) }))
	}, func() {
		s.must(s.run((*form).delete))
	})
	s.awaitRest()
	s.must(s.run(bringBack))
	s.await(func(f *form) error {
		if guests := s.listGuests()[f.instance.ID]; len(guests) != 1 || guests[0].Fence != limit {
			return fmt.Errorf("want one guest with %q: %+v", limit, f.instance.Spec)
		}
		return nil
	})
}

func (s *situation) passwordMeetsDeletion() {
	s.shipAndAwaitStandbys(1)
	s.split(func() { s.must(s.run((*form).setPassword)) }, func() { s.must(s.run((*form).delete)) })
	s.awaitRest()
	for _, bringBack := range []func(*form) error{(*form).undelete, (*form).shipFiles} {
		err := s.run(bringBack)
		s.require(client.ExitCode(err) == api.ExitUsage && strings.Contains(err.Error(), "has a password"), "want a refusal, got %v", err)
	}
}

func (s *situation) keepOnlyHost(host *node) {
	s.must(s.run(func(f *form) error {
		return f.updateSettings(ship.Settings{On: []string{host.cfg.Name}, Replicate: run.Replication{Mode: appspec.ReplicateOff}, LeaveNow: true})
	}))
}

func (s *situation) awaitOnlyHost(host *node) {
	s.await(func(f *form) error {
		if hosts := f.instance.Spec.Operators; len(hosts) != 1 || hosts[0] != host.key || s.holder() != host {
			return fmt.Errorf("want the app only on %s: %+v", host.cfg.Name, f.instance)
		}
		return nil
	})
}

func (s *situation) hostsMeetDeletion(bringBack func(*form) error) {
	holder := s.shipAndAwaitStandbys(1)
	s.must(s.run(func(f *form) error { return f.updateSettings(ship.Settings{On: []string{"n1", "n2"}}) }))
	s.split(func() { s.keepOnlyHost(holder) }, func() { s.must(s.run((*form).delete)) })
	s.awaitRest()
	s.must(s.run(bringBack))
	s.awaitOnlyHost(holder)
}

func (s *situation) firstHostsMeetDeletion() {
	holder := s.shipAndAwaitStandbys(1)
	s.split(func() { s.keepOnlyHost(holder) }, func() { s.must(s.run((*form).delete)) })
	s.awaitRest()
	for _, bringBack := range []func(*form) error{(*form).undelete, (*form).shipFiles} {
		err := s.run(bringBack)
		s.require(client.ExitCode(err) == api.ExitUsage && strings.Contains(err.Error(), "cannot verify"), "want a refusal, got %v", err)
	}
	s.must(s.run(func(f *form) error {
		return f.shipProgram("app", ship.Request{On: []string{holder.cfg.Name}})
	}))
	s.awaitOnlyHost(holder)
}

func (s *situation) fenceEndsWhileHolderIsDown() {
	s.shipAndAwaitStandbys(1)
	s.must(s.run((*form).setFence))
	s.split(func() {}, func() {
		s.must(s.run(func(f *form) error {
			return edit.Spec(f.ctx, f.client, f.instance, func(spec *appspec.Spec) { spec.SetFence(fence.Fence{}) })
		}))
		s.must(s.run((*form).delete))
	})
	s.awaitRest()
	s.must(s.run((*form).shipFiles))
	s.must(s.run(func(f *form) error {
		s.require(f.instance.Spec.Fence.IsZero(), "the ended fence is back: %s", f.instance.Spec.Fence)
		return nil
	}))
}

// winWithOtherChanges signs more roots than the other side of a split.
func (s *situation) winWithOtherChanges() {
	for n := range 4 {
		s.must(s.run(func(f *form) error {
			return edit.Spec(f.ctx, f.client, f.instance, func(spec *appspec.Spec) { spec.Domains = append(spec.Domains, fileDomain(n)) })
		}))
	}
}

func (s *situation) hostsMeetOtherChanges() {
	holder := s.shipAndAwaitStandbys(1)
	s.split(func() { s.keepOnlyHost(holder) }, s.winWithOtherChanges)
	s.awaitOnlyHost(holder)
	s.writeAndCheckRows(holder)
}

func (s *situation) closingMeetsOtherChanges() {
	s.shipAndAwaitStandbys(1)
	s.must(s.run((*form).addDomain))
	s.split(func() {
		s.must(s.run((*form).removeDomain))
		s.must(s.run(func(f *form) error {
			f.isPrivate = true
			return f.shipFiles()
		}))
	}, s.winWithOtherChanges)
	s.awaitRest()
	s.await(func(f *form) error {
		if i := f.instance; i.Status != api.StatusSuccess || !slices.Equal(i.Spec.Expose, []string{"80/tcp"}) || len(i.Spec.Domains) != 4 {
			return fmt.Errorf("want a private app with only the other side's domains: %+v", i)
		}
		return nil
	})
	s.writeAndCheckRows(s.holder())
}

func (s *situation) stopMeetsOtherChanges() {
	s.shipAndAwaitStandbys(1)
	s.split(func() {
		s.must(s.run(func(f *form) error { return lifecycle.Stop(f.ctx, f.client, f.instance) }))
	}, s.winWithOtherChanges)
	s.awaitRest()
	s.require(s.holder() == nil, "the stopped app runs")
	s.must(s.run(func(f *form) error { return lifecycle.Start(f.ctx, f.client, f.instance) }))
	s.writeAndCheckRows(s.awaitAnotherHolder(nil))
}

func (s *situation) copiesMeetOtherChanges() {
	replicate := func(mode string) {
		s.must(s.run(func(f *form) error { return f.updateSettings(ship.Settings{Replicate: run.Replication{Mode: mode}}) }))
	}
	s.shipAndAwaitStandbys(1)
	replicate(appspec.ReplicateOff)
	s.awaitRest()
	s.split(func() { replicate(appspec.ReplicateSync) }, s.winWithOtherChanges)
	s.awaitStandbys(1)
	s.writeAndCheckRows(s.holder())
}
