package main_test

import (
	"archive/tar"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"syscall"
	"testing/fstest"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/jobs"
	"github.com/formthefog/formation/cmd/internal/owner/app/lifecycle"
	"github.com/formthefog/formation/cmd/internal/owner/app/secrets"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/app/sites"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/checkpoints"
	"github.com/formthefog/formation/cmd/internal/owner/data/move"
	"github.com/formthefog/formation/cmd/internal/owner/data/restore"
	"github.com/formthefog/formation/cmd/internal/owner/data/rollback"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/sitecert"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/build/squashfs"
	"github.com/formthefog/formation/internal/domain"
	"github.com/formthefog/formation/internal/fence"
	"github.com/formthefog/formation/internal/idle"
	"github.com/formthefog/formation/internal/testing/certtest"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/formfile"
	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

// Each verb of the model makes the calls that its command in cmd/form makes with --wait.

func (f *form) value() string { return strconv.Itoa(f.n) }

func (f *form) variable() ship.Settings {
	return ship.Settings{Env: client.Edits{Set: map[string]string{"MODE": f.value()}}}
}

func (f *form) secrets() []edit.Secret {
	return []edit.Secret{{Name: "TOKEN", Value: []byte(f.value()), Env: f.app == blog}}
}

func (f *form) job(name string) run.Job {
	return run.Job{Name: name, Cron: "@yearly", Command: []string{"echo", "number " + f.value()}}
}

func (f *form) ship() error { return f.shipAll(f.variable()) }

func (f *form) shipAll(s ship.Settings) error {
	file := packer.Draft{HasFormfile: true, Domains: []domain.Rule{{Host: fileDomain(f.n)}}}
	return f.shipProgram("app", ship.Request{Draft: file, Settings: s, Secrets: f.secrets()})
}

func (f *form) shipFiles() error { return f.shipProgram("app", ship.Request{}) }

func (f *form) shipBroken() error {
	return f.shipProgram("false", ship.Request{Settings: f.variable(), Secrets: f.secrets()})
}

func (f *form) shipProgram(program string, r ship.Request) error {
	var done ship.Result
	volumes := []run.Volume{{Path: "/data", Bytes: cmp.Or(f.volume, 1<<30)}}
	if declaresNothing(f.app) || f.ephemeral != nil {
		volumes = nil
	}
	if err := f.noteOrigin(&r); err != nil {
		return err
	}
	err := f.client.WithStore(f.ctx, func(s *store.Store) error {
		base, err := s.Resolve(formfile.DefaultFrom)
		if err != nil {
			return err
		}
		layer, err := f.addLayer(s)
		if err != nil {
			return err
		}
		r.Draft.Root = &rootnode.Root{Name: f.app, Base: base, Layers: []rootnode.Entry{layer}, Run: rootnode.RunConfig{
			VCPU: 1, MemoryBytes: cmp.Or(f.memory, 256<<20), BorrowedBytes: f.borrowed, DiskBytes: 1 << 30, Entrypoint: []string{program}, Expose: []rootnode.Port{{Port: 80, Proto: "tcp", Public: !f.isPrivate}},
			Settings: run.Settings{Volumes: volumes, Ephemeral: f.ephemeral, Jobs: []run.Job{f.job("file")}},
		}}
		done, err = ship.Run(f.ctx, f.client, r)
		return err
	})
	if err != nil {
		return err
	}
	return done.Finish(f.ctx, f.client, !f.noWait, false)
}

// addLayer returns only the command's number, unless the pack needs real files.
func (f *form) addLayer(s *store.Store) (rootnode.Entry, error) {
	if !f.hasIndex {
		return addImage(f.ctx, s, "layer", "squashfs", f.value())
	}
	image, err := os.CreateTemp("", "layer-")
	if err != nil {
		return rootnode.Entry{}, err
	}
	files := fstest.MapFS{"version": {Data: []byte(f.value()), Mode: 0o644}, indexFile[1:]: {Data: []byte(f.value()), Mode: 0o644}}
	err = squashfs.Write(image, 0, func(w io.Writer) error {
		archive := tar.NewWriter(w)
		return errors.Join(archive.AddFS(files), archive.Close())
	})
	if err := errors.Join(err, image.Close()); err != nil {
		return rootnode.Entry{}, err
	}
	return s.AddImage(f.ctx, image.Name(), "layer", "squashfs")
}

func (f *form) updateSettings(s ship.Settings) error {
	s.KeepSSHKeys = true
	return ship.UpdateAs(f.ctx, f.client, f.instance, ship.Request{Settings: s, InPlace: true})
}

func (f *form) update() error {
	if err := f.updateSettings(f.variable()); err != nil {
		return err
	}
	return await.Change(f.ctx, f.client, f.instance, false)
}

func (f *form) changeFence(c fence.Change) error { return f.updateSettings(ship.Settings{Fence: c}) }

func (f *form) setFence() error {
	return f.changeFence(fence.Change{Egress: new(fence.Egress(fileDomain(0) + "," + fileDomain(f.n)))})
}

func (f *form) isolate() error { return f.changeFence(fence.Change{Isolated: new(true)}) }

func (f *form) removeFence() error {
	return f.changeFence(fence.Change{Egress: new(fence.Any), Isolated: new(false)})
}

func (f *form) makePrivate() error {
	return f.updateSettings(ship.Settings{Private: new(true)})
}
func (f *form) openAgain() error {
	return f.updateSettings(ship.Settings{Private: new(false)})
}

func (f *form) joinNetwork() error {
	networks := []string{addedNetwork + f.value()}
	if isProject(f.app) {
		networks = append(networks, "project")
	}
	return f.updateSettings(ship.Settings{Networks: networks})
}

func (f *form) expireAndRenew() (err error) {
	if err := f.changeFence(fence.Change{Lifetime: new(int64(20))}); err != nil {
		return err
	}
	inTime, cancel := context.WithTimeout(f.ctx, 30*time.Second)
	defer cancel()
	if err := await.Stopped(inTime, f.client, f.instance); err != nil {
		return err
	}
	if f.instance, err = f.client.API().Instance(f.ctx, f.instance.ID); err != nil {
		return err
	}
	if guests := f.swarm.listGuests()[f.instance.ID]; len(guests) > 0 || lifecycle.Start(f.ctx, f.client, f.instance) == nil {
		return fmt.Errorf("after its lifetime, it has %d guests, or can be started", len(guests))
	}
	return f.changeFence(fence.Change{Lifetime: new(int64(0))})
}

func (f *form) setSleep() error {
	return f.updateSettings(ship.Settings{Sleep: new(idle.Seconds(9 + f.n))})
}

func (f *form) pauseAndResume() error {
	if err := edit.Spec(f.ctx, f.client, f.instance, func(s *appspec.Spec) { s.Paused = true }); err != nil {
		return err
	}
	if err := lifecycle.AwaitPaused(f.ctx, f.client, f.instance); err != nil {
		return err
	}
	if err := edit.Spec(f.ctx, f.client, f.instance, func(s *appspec.Spec) { s.Paused = false }); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(f.ctx, 3*time.Minute)
	defer cancel()
	_, err := await.Until(ctx, f.client, f.instance.ID, func(_ *client.Waiting, i api.Instance) (bool, error) {
		lags := func(r api.Replica) bool { return r.Live != "dead" && r.Generation < i.Generation && r.Undone == "" }
		return i.Desired.Phase == string(appspec.PhaseStopped) || !await.IsResuming(i) && !slices.ContainsFunc(i.Replicas, lags), nil
	})
	return err
}

func (f *form) setCopies() error {
	return f.updateSettings(ship.Settings{Replicate: run.Replication{Mode: copiesMode(f.n)}})
}

func (f *form) nameHosts() error { return f.updateSettings(ship.Settings{On: hostNames(f.n)}) }

func (f *form) restart() error {
	if err := lifecycle.Restart(f.ctx, f.client, f.instance); err != nil {
		return err
	}
	_, err := await.FinishChange(f.ctx, f.client, f.instance, await.Finish{Wait: true, Starts: true})
	return err
}

func (f *form) stopAndStart() error { return f.whileStopped(func() error { return nil }) }

func (f *form) readInstance() (err error) {
	f.instance, err = f.client.FindWhole(f.ctx, refOf(f.app))
	return err
}

func (f *form) whileStopped(do func() error) (err error) {
	if err := lifecycle.Stop(f.ctx, f.client, f.instance); err != nil {
		return err
	}
	f.swarm.awaitRest()
	if err := do(); err != nil {
		return err
	}
	if f.instance, err = f.client.API().Instance(f.ctx, f.instance.ID); err != nil {
		return err
	}
	if err := lifecycle.Start(f.ctx, f.client, f.instance); err != nil {
		return err
	}
	_, err = await.FinishChange(f.ctx, f.client, f.instance, await.Finish{Wait: true, Starts: true})
	return err
}

func (f *form) setSecret() error {
	_, err := secrets.Apply(f.ctx, f.client, f.instance, secrets.Change{Name: "TOKEN", Value: []byte(f.value())})
	return err
}

func (f *form) setSecretAndRestart() error {
	if _, err := secrets.Apply(f.ctx, f.client, f.instance, secrets.Change{Name: "TOKEN", Value: []byte(f.value()), NoRestart: true}); err != nil {
		return err
	}
	f.swarm.awaitRest()
	seen := facts{}
	for _, g := range f.swarm.listGuests()[f.instance.ID] {
		if err := g.describe(seen); err != nil {
			return err
		}
	}
	if isVariable := f.app == blog; (seen["guest's secret"] == f.value()) == isVariable {
		return fmt.Errorf("before its restart, the program has the secret %q", seen["guest's secret"])
	}
	if err := f.readInstance(); err != nil {
		return err
	}
	return f.restart()
}

// loginOf has the password's number as its user name, which can be read without the slow hash.
func loginOf(n int) secrets.SitePassword {
	return secrets.SitePassword{User: strconv.Itoa(n), Password: fmt.Sprint("password-", n)}
}

func (f *form) setPassword() error {
	i, err := f.findVM()
	if err == nil {
		_, err = secrets.SetSitePassword(f.ctx, f.client, i, loginOf(f.n))
	}
	return err
}

func (f *form) removePassword() error {
	i, err := f.findVM()
	if err != nil {
		return err
	}
	return secrets.RemoveSitePassword(f.ctx, f.client, i)
}

// findVM returns the instance whose password protects the app. Services in one VM have one password.
func (f *form) findVM() (api.Instance, error) {
	return f.client.FindWhole(f.ctx, refOf(cmp.Or(f.instance.RunsIn, f.instance.Name)))
}

func (f *form) addDomain() error {
	_, err := sites.Add(f.ctx, f.client, f.instance, sites.Addition{Host: addedDomain(f.app), Port: 80})
	return err
}

// certificateEpoch is followed by one second for each number of a command.
var certificateEpoch = time.Date(2090, 1, 1, 0, 0, 0, 0, time.UTC)

func (f *form) bringCertificate() (err error) {
	a := sites.Addition{Host: addedDomain(f.app), IsNamed: func(string) bool { return false }, Ingresses: []stmt.Key{f.instance.Replicas[0].Node}}
	files := certtest.Issue(nil, certificateEpoch.Add(time.Duration(f.n)*time.Second), a.Host)
	if a.Certificate, err = sitecert.Parse(a.Host, certificateEpoch, files.Leaf, files.Key); err == nil {
		_, err = sites.Add(f.ctx, f.client, f.instance, a)
	}
	return err
}

func (f *form) removeDomain() error {
	_, err := sites.Remove(f.ctx, f.client, addedDomain(f.app), f.instance.ID)
	return err
}

func (f *form) addJob() error {
	_, err := jobs.Set(f.ctx, f.client, f.instance, f.job("added"))
	return err
}

func (f *form) rollBack() error            { return f.returnTo(0, false) }
func (f *form) rollBackWithVolumes() error { return f.returnTo(0, true) }
func (f *form) rollBackToFirst() error     { return f.returnTo(1, false) }

func (f *form) returnTo(release int, volumes bool) error {
	return keepIndexIfAsked(func(keeps bool) error {
		_, err := rollback.ToRelease(f.ctx, f.client, rollback.ReleaseRequest{Instance: f.instance, Release: release, Volumes: volumes, KeepDisk: keeps, Wait: true})
		return err
	})
}

func (f *form) rollBackFiles() error {
	return keepIndexIfAsked(func(keeps bool) error {
		_, err := rollback.ToPack(f.ctx, f.client, rollback.PackRequest{Instance: f.instance, KeepDisk: keeps, Wait: true})
		return err
	})
}

// keepIndexIfAsked follows the hint of a rollback to a pack that has indexFile, which is a real conflict.
func keepIndexIfAsked(rollBack func(keepsDisk bool) error) error {
	if err := rollBack(false); requireRefusal(err, indexFile) != nil {
		return err
	}
	return rollBack(true)
}

func (f *form) rollBackFilesAndVolumes() error {
	_, err := rollback.ToPack(f.ctx, f.client, rollback.PackRequest{Instance: f.instance, Volumes: true, Wait: true})
	return err
}

func (f *form) createCheckpoint() error {
	replicas, err := checkpoints.VolumeReplicas(f.client, f.instance, refOf(f.app))
	if err != nil {
		return err
	}
	return checkpoints.Create(f.ctx, f.client, f.instance, replicas, "saved", false)
}

func (f *form) restoreCheckpoint() error { return f.restoreCheckpointNamed("saved") }

func (f *form) restoreCheckpointNamed(name string) error {
	replicas, err := checkpoints.RestorableReplicas(f.client, f.instance, refOf(f.app))
	if err != nil {
		return err
	}
	p, err := checkpoints.PlanRestore(f.ctx, f.client, f.instance, replicas, name, checkpoints.ScopeUsual)
	if err == nil {
		_, err = checkpoints.Restore(f.ctx, f.client, p)
	}
	return err
}

func (f *form) clone() error {
	_, err := restore.Clone(f.ctx, f.client, refOf(web), restore.Target{Name: f.app, Command: "form clone"}, false)
	return err
}

func (f *form) delete() error {
	_, err := lifecycle.Delete(f.ctx, f.client, f.instance)
	return err
}

func (f *form) undelete() error {
	_, err := restore.Deleted(f.ctx, f.client, refOf(f.app), restore.Target{Command: "form restore --deleted"})
	return err
}

func (f *form) move() error {
	_, err := move.Run(f.ctx, f.client, move.Request{Instance: f.instance, Replica: refOf(f.app), Wait: true})
	return err
}

func (f *form) wipeKit() error { return f.swarm.resetKit(f.kit) }

// takeoverTime is ample for a replica without data to leave a node that is drained or dead.
const takeoverTime = 15 * time.Second

func (f *form) drainNode() error {
	s := f.swarm
	i, err := s.owner.FindWhole(f.ctx, refOf(f.app))
	if err != nil {
		return err
	}
	holder := s.listGuests()[i.ID][0].node
	if err := holder.api.Drain(f.ctx, true); err != nil {
		return err
	}
	if i.HasCopies() {
		err = retry(func() error {
			if !slices.ContainsFunc(s.listGuests()[i.ID], func(g fakeGuest) bool { return g.node != holder }) {
				return errors.New("the app has not left its node")
			}
			return nil
		})
	} else {
		time.Sleep(takeoverTime)
	}
	return errors.Join(err, holder.api.Drain(f.ctx, false))
}

func (f *form) killNode() error {
	s := f.swarm
	s.awaitRest() // async copies may lack the last row
	i, err := s.owner.FindWhole(f.ctx, refOf(f.app))
	if err != nil {
		return err
	}
	holder := s.listGuests()[i.ID][0].node
	isAutomatic := slices.ContainsFunc(i.Protection, func(p api.Protection) bool { return p.Automatic })
	mend := func() error { return s.start(holder) }
	if isAutomatic && f.n%3 == 0 { // it is left like a dead one
		holder.diskFault.Store(int64(syscall.ENOSPC))
		mend = func() error { holder.diskFault.Store(0); return nil }
	} else if err := holder.kill(); err != nil {
		return err
	}
	if isAutomatic {
		err = retry(func() error {
			if !slices.ContainsFunc(s.listGuests()[i.ID], func(g fakeGuest) bool { return g.node != holder }) {
				return errors.New("no standby has taken over")
			}
			return nil
		})
	} else {
		err = s.checkNobodyReplaces(holder, i.ID)
	}
	if err := errors.Join(err, mend()); err != nil {
		return err
	}
	return s.awaitNodes()
}

// checkNobodyReplaces looks at claims, because a node that would start the app empty may still lack its pack or secrets.
func (s *swarm) checkNobodyReplaces(dead *node, id string) error {
	time.Sleep(takeoverTime)
	for _, n := range s.nodes {
		if n != dead && slices.ContainsFunc(n.state.View().Claims(id), func(c crdt.Claim) bool { return c.Node != dead.key }) {
			return errors.New("another node has claimed the app, although none may take it over")
		}
	}
	return nil
}

// upgrade first imports a base with other files and a newer kernel. Its provenance keeps new instances from using it.
func (f *form) upgrade() error {
	err := f.client.WithStore(f.ctx, func(s *store.Store) (err error) {
		image := func(kind, format string) rootnode.Entry {
			e, failure := addImage(f.ctx, s, kind, format, f.value())
			err = errors.Join(err, failure)
			return e
		}
		id, failure := s.PutBase(f.ctx, rootnode.Base{Name: "debian:13", Packages: []string{"linux-image-test " + f.value() + " amd64"}, Provenance: "a bookworm base",
			Kernel: image("kernel", "vmlinuz"), Initrd: image("initrd", "cpio"), Modules: image("modules", "squashfs"), Rootfs: image("rootfs", "squashfs")}, keyOf(laptop))
		if err = errors.Join(err, failure); err != nil {
			return err
		}
		return s.SetName("debian:13", id, nil)
	})
	for range 2 { // the second one finds no newer kernel, and only restarts
		if err == nil {
			_, err = ship.Upgrade(f.ctx, f.client, f.instance, await.Finish{Wait: true})
		}
		if err == nil {
			f.instance, err = f.client.API().Instance(f.ctx, f.instance.ID)
		}
	}
	return err
}
