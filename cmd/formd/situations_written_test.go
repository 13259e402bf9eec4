package main_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/rollback"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/store/run"
)

// These situations have the blog, which declares nothing. It has data once it has written a row.

// longWait is more than any node waits before it takes a replica over.
const longWait = 3 * time.Minute

var withoutCopies = ship.Settings{Replicate: run.Replication{Mode: appspec.ReplicateOff}}

// shipBlog returns the holder once all nodes know that the blog has no data.
func (s *situation) shipBlog(standbys int, settings ship.Settings) *node {
	s.app = blog
	s.must(s.run(func(f *form) error { return f.shipProgram("app", ship.Request{Settings: settings}) }))
	s.awaitStandbys(standbys)
	s.awaitWritten(codes.WrittenNothing)
	return s.holder()
}

func (s *situation) awaitWritten(want codes.Written) {
	s.await(func(f *form) error {
		if r := f.instance.Replicas; len(r) != 1 || r[0].Written != want {
			return fmt.Errorf("want one replica that has written %s: %+v", want, r)
		}
		return s.checkAgreement()
	})
}

// writeOn lets the guest of one node write a row, whatever runs on the others.
func (s *situation) writeOn(n *node) {
	s.written++
	s.rows |= 1 << s.written
	s.must(fakeGuest{n.vms.Ready()[0], n}.writeRow(s.written))
}

// requireNoGuest lets time pass, in which no node but one may start the app.
func (s *situation) requireNoGuest(except *node) {
	for began := time.Now(); time.Since(began) < longWait; time.Sleep(time.Second) {
		for _, n := range s.nodes {
			s.require(n == except || len(n.vms.Ready()) == 0, "%s runs the app without its data", n.cfg.Name)
		}
	}
}

// returnWithData starts a dead holder again, and checks that the app goes on there.
func (s *situation) returnWithData(holder *node) {
	s.must(errors.Join(s.start(holder), s.awaitNodes()))
	s.awaitHolder(holder)
}

func (s *situation) awaitHolder(want *node) {
	s.await(func(f *form) error {
		if s.holder() != want || len(f.instance.Replicas) != 1 {
			return fmt.Errorf("want the app only on %s: %+v", want.cfg.Name, f.instance.Replicas)
		}
		return s.checkAgreement()
	})
	s.writeAndCheckRows(want)
}

func (s *situation) pairLosesAppWithoutData() {
	s.useUsualDelays()
	holder := s.shipBlog(1, ship.Settings{})
	s.must(holder.kill())
	began := time.Now()
	survivor := s.awaitAnotherHolder(holder)
	s.require(time.Since(began) < servedWithin, "the takeover took %v", time.Since(began))
	s.writeAndCheckRows(survivor)
	s.must(errors.Join(s.start(holder), s.awaitNodes()))
	s.awaitStandbys(1)
	s.awaitHolder(survivor)
}

func (s *situation) pairLosesAppWithData() {
	holder := s.shipBlog(1, ship.Settings{})
	s.writeAndCheckRows(holder)
	s.awaitWritten(codes.WrittenData)
	s.must(holder.kill())
	s.requireNoGuest(nil)
	s.takeOver()
	s.writeAndCheckRows(s.awaitAnotherHolder(holder))
}

// The survivor has the row, although it may not have heard that the app has data.
func (s *situation) pairLosesAppAtItsFirstData() {
	holder := s.shipBlog(1, ship.Settings{})
	s.writeOn(holder)
	s.must(holder.kill())
	time.Sleep(longWait)
	if s.holder() == nil {
		s.takeOver()
	}
	s.writeAndCheckRows(s.awaitAnotherHolder(holder))
}

// cutPair parts two nodes until both run the blog, calls meanwhile, and joins them again.
func (s *situation) cutPair(meanwhile func(holder, standby *node)) (holder, standby *node) {
	holder = s.shipBlog(1, ship.Settings{})
	if standby = s.nodes[0]; standby == holder {
		standby = s.nodes[1]
	}
	s.net.holdGossip(longWait)
	healed := time.After(longWait)
	s.must(retry(func() error {
		if len(holder.vms.Ready()) != 1 || len(standby.vms.Ready()) != 1 {
			return errors.New("the app does not run on both sides")
		}
		return nil
	}))
	meanwhile(holder, standby)
	<-healed
	s.must(s.awaitNodes())
	s.awaitStandbys(1)
	return holder, standby
}

func (s *situation) cutOffHolderGetsData() {
	holder, _ := s.cutPair(func(holder, _ *node) { s.writeOn(holder) })
	s.awaitHolder(holder)
}

func (s *situation) cutOffStandbyGetsData() {
	_, standby := s.cutPair(func(_, standby *node) { s.writeOn(standby) })
	s.awaitHolder(standby)
}

// The holder's formd has restarted by the time that the two meet.
func (s *situation) holderGetsDataAlone() {
	holder := s.shipBlog(1, ship.Settings{})
	s.split(func() {
		s.writeOn(holder)
		time.Sleep(servedWithin) // it notices that it is alone
	}, func() { s.awaitAnotherHolder(holder) })
	s.awaitStandbys(1)
	s.awaitHolder(holder)
}

// The holder dies before it can outrank its standby. Its data then returns as a checkpoint.
func (s *situation) holderDiesAtItsFirstDataAlone() {
	holder := s.shipBlog(1, ship.Settings{})
	s.split(func() { s.writeOn(holder) }, func() { s.awaitAnotherHolder(holder) })
	s.awaitStandbys(1)
	if s.holder() != holder { // otherwise it was in time after all
		s.restoreOtherSide()
	}
	s.writeAndCheckRows(s.holder())
}

func (s *situation) bothSidesGetData() {
	var former numbers
	_, standby := s.cutPair(func(holder, standby *node) {
		s.writeOn(holder)
		former, s.rows = s.rows, 0
		s.writeOn(standby)
	})
	s.awaitHolder(standby)
	s.restoreOtherSide()
	s.rows = former
	s.writeAndCheckRows(standby)
}

// restoreOtherSide waits until the holder has the checkpoint that the other side of a split has left, and restores it.
func (s *situation) restoreOtherSide() {
	s.await(func(f *form) error {
		all, err := rollback.Disks(f.ctx, f.client, f.instance)
		saved, found := lists.Find(all.Disks, func(d client.NodeDisk) bool {
			return d.State == api.DiskCheckpoint && strings.HasPrefix(d.Name, "before-takeover") && d.Node == s.holder().key
		})
		if !found {
			return errors.Join(err, fmt.Errorf("the new holder has no checkpoint: %+v", all))
		}
		return f.restoreCheckpointNamed(saved.Name)
	})
}

func (s *situation) standbyGetsDataAlone() {
	holder := s.shipBlog(1, ship.Settings{})
	var standby *node
	s.split(func() { time.Sleep(time.Minute) }, func() {
		standby = s.awaitAnotherHolder(holder)
		s.writeOn(standby)
	})
	s.awaitStandbys(1)
	s.awaitHolder(standby)
}

const bootTime = 10 * time.Second

// shipSlowBlog ships a release that needs bootTime, and calls atBoot a second after its first VM has started.
func (s *situation) shipSlowBlog(holder *node, atBoot func()) {
	var once sync.Once
	holder.vms.Script = func(vmspec.VM) vmhost.FakeRun {
		once.Do(func() { time.AfterFunc(time.Second, atBoot) })
		return vmhost.FakeRun{ReadyAfter: bootTime}
	}
	s.must(s.run((*form).shipFiles))
	version, err := fakeGuest{holder.vms.Ready()[0], holder}.readVersion()
	s.require(err == nil && number(string(version)) == s.commands, "the app has the files %s, want %d (%v)", version, s.commands, err)
}

func (s *situation) appWithoutDataUpdates() {
	holder := s.shipBlog(2, ship.Settings{})
	ctx, cancel := context.WithCancel(context.Background())
	var visitors sync.WaitGroup
	for _, ingress := range s.nodes {
		visitors.Go(func() {
			for wakeup.Sleep(ctx, 100*time.Millisecond) {
				began := time.Now()
				answer := s.visit(context.Background(), ingress, publicName(blog), 0)
				s.require(strings.HasPrefix(answer, "200") && time.Since(began) < bootTime/2, "a visitor gets %q after %v", answer, time.Since(began))
			}
		})
	}
	s.shipSlowBlog(holder, func() { s.require(s.holder() == holder, "the old VM has ended before its successor is ready") })
	s.writeAndCheckRows(holder)
	cancel()
	visitors.Wait()
	s.writeAndCheckRows(holder)
	s.must(holder.kill())
	s.writeAndCheckRows(s.awaitAnotherHolder(holder))
}

func (s *situation) firstDataMeetsUpdate(standbys int, settings ship.Settings) {
	holder := s.shipBlog(standbys, settings)
	written := make(chan struct{})
	s.shipSlowBlog(holder, func() {
		defer close(written)
		s.writeOn(holder)
	})
	<-written
	s.writeAndCheckRows(holder)
}

func (s *situation) dataWithoutCopiesStays() {
	holder := s.shipBlog(0, withoutCopies)
	s.writeAndCheckRows(holder)
	s.must(holder.api.Drain(context.Background(), true))
	s.requireNoGuest(holder)
	s.writeAndCheckRows(holder)
	s.must(errors.Join(holder.api.Drain(context.Background(), false), holder.kill()))
	s.requireNoGuest(nil)
	s.returnWithData(holder)
}

// Its owner has given up copies, so the app goes on at once. Data that the others have not heard of returns with its node.
func (s *situation) appWithoutDataOrCopiesGoesOn() {
	holder := s.shipBlog(0, withoutCopies)
	s.net.holdGossip(time.Second)
	s.writeOn(holder)
	s.must(holder.kill())
	s.awaitAnotherHolder(holder)
	s.returnWithData(holder)
}

// No other node can tell whether the app has written its first data after its last claim. A standby would have that data.
func (s *situation) appWithoutStandbyWaits() {
	holder := s.shipBlog(0, ship.Settings{})
	s.add(func(c *config.Config) { c.Disk = 512 << 20 })
	s.must(s.awaitNodes())
	s.awaitWritten(codes.WrittenNothing)
	s.net.holdGossip(time.Hour)
	s.writeOn(holder)
	s.must(holder.kill())
	s.net.holdGossip(0)
	s.add(func(c *config.Config) { c.Bootstrap = []string{s.nodes[1].address} })
	s.requireNoGuest(nil)
	s.await(func(f *form) error {
		if r := f.instance.Replicas; len(r) != 1 || r[0].Written != codes.WrittenNothing {
			return fmt.Errorf("want a replica whose data nobody has heard of: %+v", r)
		}
		return nil
	})
	s.returnWithData(holder)
}
