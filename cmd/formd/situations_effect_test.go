package main_test

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/lifecycle"
	"github.com/formthefog/formation/cmd/internal/owner/app/secrets"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/app/status"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/backups"
	"github.com/formthefog/formation/cmd/internal/owner/data/checkpoints"
	"github.com/formthefog/formation/cmd/internal/owner/data/rollback"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/overview"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/attention"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/place"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/fence"
	"github.com/formthefog/formation/internal/idle"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/formfile"
	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

// These situations show that a command succeeds only if its effect holds, and that its hints fit.

// shipAndFinish ships a pack with a volume as form ship does, without --timeout.
func (f *form) shipAndFinish(program string, memory uint64, r ship.Request) error {
	ctx := context.WithoutCancel(f.ctx)
	var done ship.Result
	err := f.client.WithStore(ctx, func(s *store.Store) error {
		base, err := s.Resolve(formfile.DefaultFrom)
		if err != nil {
			return err
		}
		layer, err := addImage(ctx, s, "layer", "squashfs", program)
		if err != nil {
			return err
		}
		r.Draft.Root = &rootnode.Root{Name: f.app, Base: base, Layers: []rootnode.Entry{layer}, Run: rootnode.RunConfig{
			VCPU: 1, MemoryBytes: memory, DiskBytes: 1 << 30, Entrypoint: []string{program}, Expose: []rootnode.Port{{Port: 80, Proto: "tcp"}},
			Settings: run.Settings{Volumes: []run.Volume{{Path: "/data", Bytes: 1 << 30}}},
		}}
		done, err = ship.Run(ctx, f.client, r)
		return err
	})
	if err != nil {
		return err
	}
	return done.Finish(ctx, f.client, true, false)
}

func (s *situation) shipAndFinish(program string, r ship.Request) error {
	return s.run(func(f *form) error { return f.shipAndFinish(program, 256<<20, r) })
}

// requireFailure checks an exit code, and the texts in the error or its hints. It returns them all.
func (s *situation) requireFailure(err error, code int, texts ...string) string {
	s.require(err != nil, "the command succeeds; want %q", texts)
	text, hints, got := client.Explain(err)
	text += "\n" + strings.Join(advice.RenderAll(hints, nil), "\n")
	s.require(got == code, "exit code %d, want %d: %s", got, code, text)
	for _, want := range texts {
		s.require(strings.Contains(text, want), "%q is not in: %s", want, text)
	}
	return text
}

func (s *situation) requireProgram(want string) {
	vms := s.nodes[0].vms.Ready()
	s.require(len(vms) == 1 && vms[0].Guest.Entrypoint[0] == want, "want one ready VM with %s, and have %d", want, len(vms))
}

func (s *situation) firstReleasesFail() {
	s.nodes[0].vms.Script = func(vm vmspec.VM) vmhost.FakeRun {
		if vm.Guest.Entrypoint[0] == "silent" {
			return vmhost.FakeRun{ReadyAfter: 24 * time.Hour}
		}
		return vmhost.FakeRun{}
	}
	began := time.Now()
	err := s.run(func(f *form) error { return f.shipAndFinish("app", 64<<30, ship.Request{}) })
	s.requireFailure(err, api.ExitFailed, "no node is eligible", "it starts as soon as a node can run it")
	s.require(time.Since(began) < 10*time.Second, "a ship that fits no node took %v", time.Since(began))

	s.requireFailure(s.shipAndFinish("silent", ship.Request{}), api.ExitTimeout, "is not ready after 10m", "form logs web", "form wait web")
	s.requireFailure(s.shipAndFinish("silent", ship.Request{ReadyWithin: time.Minute}), api.ExitTimeout, "is not ready after 1m")
	s.must(s.shipAndFinish("app", ship.Request{}))
	s.requireProgram("app")
}

func (s *situation) stoppedAppGetsReleases() {
	s.must(s.shipAndFinish("one", ship.Request{}))
	s.must(s.run(func(f *form) error {
		return errors.Join(lifecycle.Stop(f.ctx, f.client, f.instance), await.Stopped(f.ctx, f.client, f.instance))
	}))
	for _, verb := range []func(*form) error{
		func(f *form) error {
			return f.shipAndFinish("two", 256<<20, ship.Request{InPlace: true, Secrets: []edit.Secret{{Name: "KEY", Value: []byte("1"), Env: true}}})
		},
		func(f *form) error { return f.shipAndFinish("three", 256<<20, ship.Request{InPlace: true}) },
		func(f *form) error {
			_, err := rollback.ToRelease(f.ctx, f.client, rollback.ReleaseRequest{Instance: f.instance, Wait: true})
			return err
		},
	} {
		began := time.Now()
		s.must(s.run(verb))
		s.require(time.Since(began) < 10*time.Second && strings.Contains(s.said, "form start web"), "after %v: %s", time.Since(began), s.said)
	}
	s.must(s.changeSecret(secrets.Change{Name: "KEY", Value: []byte("2")}))
	s.must(s.run(func(f *form) error {
		s.require(f.instance.Desired.Phase == string(appspec.PhaseStopped), "the app has started")
		return errors.Join(lifecycle.Start(f.ctx, f.client, f.instance), await.Ready(f.ctx, f.client, f.instance.ID, await.Release{Pack: f.instance.Pack}))
	}))
	s.requireProgram("two")
}

func (s *situation) sleepingAppGetsReleases() {
	awaitSleep := func() {
		s.await(func(f *form) error {
			if !f.instance.Replicas[0].Asleep {
				return errors.New("the app is awake")
			}
			return nil
		})
	}
	update := func(value string) func(*form) error {
		return func(f *form) error {
			err := f.updateSettings(ship.Settings{Env: client.Edits{Set: map[string]string{"MODE": value}}})
			return errors.Join(err, await.Change(f.ctx, f.client, f.instance, false))
		}
	}
	s.must(s.shipAndFinish("one", ship.Request{Sleep: new(idle.Seconds(10)), Replicate: run.Replication{Mode: appspec.ReplicateOff}}))
	awaitSleep()
	s.must(s.shipAndFinish("one", ship.Request{}))
	s.requireFailure(s.shipAndFinish("false", ship.Request{}), api.ExitFailed, "the previous release serves")
	s.must(s.shipAndFinish("two", ship.Request{}))
	s.requireProgram("two")
	awaitSleep()
	s.must(s.run(update("a")))
	awaitSleep()
	s.must(s.changeSecret(secrets.Change{Name: "KEY", Value: []byte("1"), Env: new(true)}))
	s.must(s.run(func(f *form) error {
		err := edit.Spec(f.ctx, f.client, f.instance, func(s *appspec.Spec) { s.Paused = true })
		return errors.Join(err, lifecycle.AwaitPaused(f.ctx, f.client, f.instance))
	}))
	s.must(s.run(update("b")))
	s.must(s.run(func(f *form) error {
		err := f.updateSettings(ship.Settings{Env: client.Edits{Set: map[string]string{"MODE": "c"}}, Fence: fence.Change{Lifetime: new(int64(1))}})
		time.Sleep(2 * time.Second) // virtual; the lifetime ends before the wait begins
		return errors.Join(err, await.Change(f.ctx, f.client, f.instance, false))
	}))
}

func (s *situation) changeSecret(change secrets.Change) error {
	return s.run(func(f *form) error {
		_, err := secrets.Apply(f.ctx, f.client, f.instance, change)
		return err
	})
}

func (s *situation) secretReachesProgram() {
	var mu sync.Mutex
	var starts []string // the variables of each VM that has started
	for _, n := range s.nodes {
		n.vms.Script = func(vm vmspec.VM) vmhost.FakeRun {
			variables := ""
			for _, secret := range vm.Secrets {
				if secret.Env {
					variables += secret.Name + "=" + string(secret.Value) + ";"
				}
			}
			mu.Lock()
			defer mu.Unlock()
			starts = append(starts, variables)
			if strings.Contains(variables, "wrong") {
				return vmhost.FakeRun{Unhealthy: "the app exited with code 1", DieAfter: time.Second, DieReason: "the app exited with code 1"}
			}
			return vmhost.FakeRun{ReadyAfter: 5 * time.Second}
		}
	}
	countReady := func() int { return lists.Count(s.nodes, func(n *node) bool { return len(n.vms.Ready()) > 0 }) }
	s.must(s.shipAndFinish("app", ship.Request{Replicas: 2, Replicate: run.Replication{Mode: appspec.ReplicateOff}}))
	var wasDown atomic.Bool
	go func() {
		for range time.Tick(200 * time.Millisecond) {
			wasDown.CompareAndSwap(false, countReady() == 0)
		}
	}()
	for _, step := range []struct {
		change secrets.Change
		starts []string
	}{
		{secrets.Change{Name: "file", Value: []byte("1")}, nil},
		{secrets.Change{Name: "A", Value: []byte("1"), Env: new(true), NoRestart: true}, nil},
		{secrets.Change{Name: "B", Value: []byte("1"), Env: new(true)}, []string{"A=1;B=1;", "A=1;B=1;"}},
		{secrets.Change{Name: "A", Value: []byte("2")}, []string{"A=2;B=1;", "A=2;B=1;"}},
		{secrets.Change{Name: "B", Value: []byte("1"), Env: new(false)}, []string{"A=2;", "A=2;"}},
		{secrets.Change{Name: "file", Remove: true}, nil},
		{secrets.Change{Name: "A", Remove: true}, []string{"", ""}},
	} {
		mu.Lock()
		starts = nil
		mu.Unlock()
		s.must(s.changeSecret(step.change))
		s.require(countReady() == 2, "%d replicas are ready after a change of %s", countReady(), step.change.Name)
		requireStarts := func() {
			mu.Lock()
			defer mu.Unlock()
			s.require(slices.Equal(starts, step.starts), "a change of %s has started VMs with %q, want %q", step.change.Name, starts, step.starts)
		}
		requireStarts()
		s.awaitRest()
		requireStarts()
	}
	s.require(!wasDown.Load(), "both replicas were down at once")
	s.requireFailure(s.changeSecret(secrets.Change{Name: "A", Value: []byte("wrong"), Env: new(true)}), api.ExitFailed, "exited with code 1")
	s.must(s.changeSecret(secrets.Change{Name: "A", Value: []byte("right")}))
	s.require(countReady() == 2, "%d replicas are ready after the correction", countReady())
}

// undoAfterMigration ships a release that changes its data and starts slowly. The first release refuses such data.
func (s *situation) undoAfterMigration() {
	n := s.nodes[0]
	var isMigrated atomic.Bool
	n.vms.Script = func(vm vmspec.VM) vmhost.FakeRun {
		if vm.Guest.Entrypoint[0] == "two" {
			isMigrated.Store(true)
			time.AfterFunc(time.Second, func() { s.must(n.vms.WriteDisk(vm.ID, "volumes", volumeBytes, []byte("2"))) })
			return vmhost.FakeRun{ReadyAfter: time.Minute}
		}
		if isMigrated.Load() {
			return vmhost.FakeRun{Unhealthy: "schema 2 is unknown", Restarts: 5}
		}
		return vmhost.FakeRun{}
	}
	s.must(s.shipAndFinish("one", ship.Request{}))
	s.writeAndCheckRows(n)
	err := s.shipAndFinish("two", ship.Request{ReadyWithin: 30 * time.Second})
	hints := s.requireFailure(err, api.ExitFailed, "the app is down", "--ready-within 30m", "form rollback web --volumes")
	s.must(s.run(func(f *form) error {
		hints += strings.Join(advice.RenderAll(status.UndoRemedies(f.instance), nil), "\n")
		all, err := f.client.SurveyDisks(f.ctx, f.instance, false, client.SurveyTimeout)
		saved := lists.Filter(all.Disks, func(d client.NodeDisk) bool { return d.BeforeRelease })
		reasons := lists.Unique(lists.Map(saved, func(d client.NodeDisk) string { return checkpoints.DescribeReason(f.instance, d) }))
		s.require(len(reasons) == 2, "the checkpoints of the release and of its undo are described as %q", reasons)
		return err
	}))
	s.require(!strings.Contains(hints, "disk rollback"), "a hint keeps the release that does not start: %s", hints)
}

func (s *situation) returnWithVolumes() {
	n := s.nodes[0]
	n.vms.Script = nil // the data that the first release refuses is checked below
	s.must(s.run(func(f *form) error {
		_, err := rollback.ToRelease(f.ctx, f.client, rollback.ReleaseRequest{Instance: f.instance, Volumes: true, Wait: true})
		return err
	}))
	s.requireProgram("one")
	schema, err := n.vms.ReadDisk(n.vms.Ready()[0].ID, "volumes", volumeBytes, 1)
	s.require(err == nil && schema[0] == 0, "the volume still has the schema %q (%v)", schema, err)
	s.writeAndCheckRows(n)
}

func (s *situation) migrationGetsMoreTime() {
	s.undoAfterMigration()
	s.must(s.shipAndFinish("two", ship.Request{ReadyWithin: 30 * time.Minute}))
	s.requireProgram("two")
}

func (s *situation) migrationIsRolledBack() {
	s.undoAfterMigration()
	s.returnWithVolumes()
}

// migrationFailsAgainAndAgain tries a release that damages the data more often than the node keeps checkpoints of releases.
func (s *situation) migrationFailsAgainAndAgain() {
	n := s.nodes[0]
	var tries atomic.Int32
	n.vms.Script = func(vm vmspec.VM) vmhost.FakeRun {
		if vm.Guest.Entrypoint[0] != "two" {
			return vmhost.FakeRun{}
		}
		damage := []byte{byte(tries.Add(1))}
		time.AfterFunc(time.Second, func() { s.must(n.vms.WriteDisk(vm.ID, "volumes", volumeBytes, damage)) })
		return vmhost.FakeRun{ReadyAfter: time.Minute}
	}
	s.must(s.shipAndFinish("one", ship.Request{}))
	s.writeAndCheckRows(n)
	for range 4 {
		s.requireFailure(s.shipAndFinish("two", ship.Request{ReadyWithin: 30 * time.Second}), api.ExitFailed, "undone")
	}
	s.awaitRest()
	s.requireFailure(s.run(func(f *form) error { return f.rollBackFilesAndVolumes() }), api.ExitFailed, "have failed in a row")
	text := s.requireFailure(s.run(func(f *form) error { return f.rollBackWithVolumes() }), api.ExitFailed, "have failed in a row", "before the first")
	first := regexp.MustCompile(`form checkpoint restore web (\S+)`).FindStringSubmatch(text)[1]
	s.must(s.run(func(f *form) error {
		p, err := checkpoints.PlanRestore(f.ctx, f.client, f.instance, f.instance.Replicas, first, checkpoints.ScopeUsual)
		if err == nil {
			_, err = checkpoints.Restore(f.ctx, f.client, p)
		}
		return err
	}))
	s.must(s.run(func(f *form) error { return f.rollBack() }))
	s.requireProgram("one")
	damage, err := n.vms.ReadDisk(n.vms.Ready()[0].ID, "volumes", volumeBytes, 1)
	s.require(err == nil && damage[0] == 0, "the volume has the damage of try %v (%v)", damage, err)
	s.writeAndCheckRows(n)
}

// rollbackSkipsReleasesThatNeverServed has two releases that the nodes do not undo, because the first has no fallback.
func (s *situation) rollbackSkipsReleasesThatNeverServed() {
	s.nodes[0].vms.Script = func(vm vmspec.VM) vmhost.FakeRun {
		if vm.Guest.Entrypoint[0] == "one" {
			return vmhost.FakeRun{}
		}
		return vmhost.FakeRunOf([]string{"false"})
	}
	s.must(s.shipAndFinish("one", ship.Request{}))
	s.requireFailure(s.shipAndFinish("two", ship.Request{NoRollback: true}), api.ExitFailed)
	s.requireFailure(s.shipAndFinish("three", ship.Request{}), api.ExitFailed)
	s.must(s.run(func(f *form) error { return f.rollBack() }))
	s.requireProgram("one")
	s.requireFailure(s.run(func(f *form) error { return f.rollBack() }), api.ExitNotFound, "no earlier release that has served")
}

func (s *situation) migrationIsGivenUpFirst() {
	s.undoAfterMigration()
	err := s.run(func(f *form) error {
		_, err := rollback.ToPack(f.ctx, f.client, rollback.PackRequest{Instance: f.instance, Wait: true})
		return err
	})
	s.requireFailure(err, api.ExitFailed, "schema 2 is unknown")
	s.returnWithVolumes()
}

// rollbackMeetsMigratedData goes back from a release that serves to one that refuses its data.
func (s *situation) rollbackMeetsMigratedData() {
	n := s.nodes[0]
	s.must(s.shipAndFinish("one", ship.Request{}))
	s.writeAndCheckRows(n)
	s.must(s.shipAndFinish("two", ship.Request{}))
	s.must(n.vms.WriteDisk(n.vms.Ready()[0].ID, "volumes", volumeBytes, []byte("2")))
	n.vms.Script = func(vm vmspec.VM) vmhost.FakeRun {
		if vm.Guest.Entrypoint[0] == "one" {
			return vmhost.FakeRun{Unhealthy: "schema 2 is unknown", Restarts: 5}
		}
		return vmhost.FakeRun{}
	}
	rollBack := func(release int, volumes bool) error {
		return s.run(func(f *form) error { return f.returnTo(release, volumes) })
	}
	const withData = "form rollback web --release 1 --volumes"
	s.requireFailure(rollBack(0, false), api.ExitFailed, "schema 2 is unknown", "the previous release serves", withData)
	s.requireProgram("two")

	// Nobody gives up a rollback that no command has waited for. The release before it is then the later one.
	s.must(s.run(func(f *form) error {
		_, err := rollback.ToRelease(f.ctx, f.client, rollback.ReleaseRequest{Instance: f.instance})
		return err
	}))
	s.await(func(f *form) error {
		if r := f.instance.Replicas[0]; r.Undone == "" || !r.Ready {
			return fmt.Errorf("the rollback is not undone: %+v", r)
		}
		return nil
	})
	s.requireFailure(rollBack(0, true), api.ExitFailed, "nothing was changed", withData)

	n.vms.Script = nil // the data that the first release refuses is checked below
	s.must(rollBack(1, true))
	s.requireProgram("one")
	schema, err := n.vms.ReadDisk(n.vms.Ready()[0].ID, "volumes", volumeBytes, 1)
	s.require(err == nil && schema[0] == 0, "the volume still has the schema %q (%v)", schema, err)
	s.writeAndCheckRows(n)
}

// awaitSameDisk waits for the severity of the finding about backups on the app's disk; "" means none.
func (s *situation) awaitSameDisk(want attention.Severity) {
	s.await(func(f *form) error {
		all, err := overview.CheckDuties(f.ctx, f.client)
		got, _ := lists.Find(all, func(c overview.Concern) bool { return c.Kind == attention.BackupOnSameDisk })
		if got.Severity != want {
			return errors.Join(err, fmt.Errorf("want the severity %q: %+v", want, all))
		}
		return err
	})
}

func (s *situation) backupsShareTheDisk() {
	schedule := func(to string, r backups.ScheduleRequest) error {
		return s.run(func(f *form) error {
			r.Place = place.Address{To: to}
			_, err := backups.SetSchedule(f.ctx, f.client, f.instance, r)
			return err
		})
	}
	n := s.nodes[0]
	restartWith := func(backupDir string) {
		n.cfg.BackupDir = backupDir
		s.must(errors.Join(n.kill(), s.start(n), s.awaitNodes()))
		s.awaitAnotherHolder(nil)
	}
	s.must(s.shipAndFinish("app", ship.Request{}))
	restartWith(filepath.Join(s.dir, "nas"))
	s.must(schedule("operators", backups.ScheduleRequest{}))
	s.awaitSameDisk(attention.Notice)
	s.must(s.run(func(f *form) error { _, err := backups.EndSchedule(f.ctx, f.client, f.instance); return err }))

	restartWith("")
	s.requireFailure(schedule("nightly", backups.ScheduleRequest{}), api.ExitUsage, "is on the same disk as web", "nothing was changed", "--same-disk")
	s.awaitSameDisk("")
	s.must(schedule("nightly", backups.ScheduleRequest{SameDisk: true}))
	s.must(schedule("", backups.ScheduleRequest{Every: time.Hour}))
	s.awaitSameDisk(attention.Notice)
	s.requireFailure(schedule("weekly", backups.ScheduleRequest{}), api.ExitUsage, "--same-disk")

	// Nobody has accepted the place of a stored schedule, or the one that a replica finds after a move.
	s.must(s.run(func(f *form) error {
		earlier, err := backups.LoadSchedule(f.ctx, f.client, f.instance)
		earlier.SameDisk = false
		if err == nil {
			_, err = backups.SignSchedule(f.ctx, f.client, f.instance, earlier)
		}
		return err
	}))
	s.awaitSameDisk(attention.Warning)
	s.must(schedule("", backups.ScheduleRequest{Every: 2 * time.Hour}))
	s.awaitSameDisk(attention.Warning)
}
