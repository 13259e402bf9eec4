package main

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/lifecycle"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	verbs "github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/checkpoints"
	"github.com/formthefog/formation/cmd/internal/owner/data/restore"
	"github.com/formthefog/formation/cmd/internal/owner/data/rollback"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/store"
)

// openDisk opens the disk of replica 0. Its first bytes stand for the files outside the volumes.
func (r *dataRig) openDisk(name string) *os.File {
	i := r.instance(name)
	f, err := os.OpenFile(filepath.Join(r.procOf(i.Replicas[0].Node).dir, "data", "vms", appspec.VMID(i.ID, 0), "disk.raw"), os.O_RDWR, 0)
	r.must(err)
	return f
}

func (r *dataRig) edit(name, word string) {
	f := r.openDisk(name)
	_, err := f.WriteString(word + "\x00")
	r.must(errors.Join(err, f.Close()))
}

func (r *dataRig) runs(name string, pack cid.Cid, word string) {
	r.t.Helper()
	f := r.openDisk(name)
	data, err := io.ReadAll(io.LimitReader(f, 32))
	r.must(errors.Join(err, f.Close()))
	if got, _, _ := strings.Cut(string(data), "\x00"); got != word || r.instance(name).Pack != pack.String() {
		r.t.Fatalf("%s runs pack %s on the disk %q, want %s on %q", name, r.instance(name).Pack, got, pack, word)
	}
}

// release ships r.pack with another layer, as a commit if parent is not nil.
func (r *dataRig) release(salt string, parent *cid.Cid) cid.Cid {
	return r.releaseAs(ship.Request{DropCommits: true}, salt, parent)
}

func (r *dataRig) releaseOnNewDisk(salt string) { r.releaseAs(ship.Request{NewDisk: true}, salt, nil) }

func (r *dataRig) releaseAs(request ship.Request, salt string, parent *cid.Cid) (id cid.Cid) {
	r.must(r.cfg.Store.Use(r.ctx, func(s *store.Store) error {
		root, err := s.Pack(r.ctx, r.pack)
		r.must(err)
		more, err := s.Pack(r.ctx, (&client{t: r.t, owner: r.key, store: s}).pack(salt))
		r.must(err)
		root.Layers, root.Parent = append(more.Layers, root.Layers...), parent
		id, err = s.PutPack(r.ctx, *root, r.key)
		return err
	}))
	request.Pack, request.Name = id, "db"
	shipped, err := ship.Run(r.ctx, r.c, request)
	r.must(err)
	r.must(await.Ready(r.ctx, r.c, shipped.ID, await.Release{Pack: id.String()}))
	return id
}

// leavesOut reports whether do says that it leaves the disk out.
func (r *dataRig) leavesOut(do func(context.Context) error) bool {
	r.t.Helper()
	var said atomic.Bool
	r.must(do(progress.WithObserver(r.ctx, func(e progress.Event) {
		if e.Kind == checkpoints.KindLeftOut {
			said.Store(true)
		}
	})))
	return said.Load()
}

func (r *dataRig) checkpoint(ctx context.Context, name string) error {
	i := r.instance("db")
	return checkpoints.Create(ctx, r.c, i, i.Replicas, name, false)
}

func (r *dataRig) returnTo(ctx context.Context, name string, scope checkpoints.Scope) error {
	i := r.instance("db")
	p, err := checkpoints.PlanRestore(ctx, r.c, i, i.Replicas, name, scope)
	if err == nil {
		_, err = checkpoints.Restore(ctx, r.c, p)
	}
	return err
}

func (r *dataRig) latestCheckpoint() string {
	all, err := rollback.Disks(r.ctx, r.c, r.instance("db"))
	r.must(err)
	return all.Disks[slices.IndexFunc(all.Disks, func(d verbs.NodeDisk) bool { return d.State == api.DiskCheckpoint })].Name
}

func TestDiskReturnsWithThePackThatItFits(t *testing.T) {
	r := newDataRig(t)
	r.shipWithRows(ship.Settings{})
	r.edit("db", "saved")
	r.must(r.checkpoint(r.ctx, "one"))
	file := r.backUp(false)
	restore := func(scope checkpoints.Scope) func(context.Context) error {
		return func(ctx context.Context) error {
			_, err := r.restore(ctx, file, restore.Target{Scope: scope})
			return err
		}
	}

	committed := r.release("commit", &r.pack)
	r.edit("db", "after the commit")
	r.write("db", 7)
	r.must(r.returnTo(r.ctx, "one", checkpoints.ScopeUsual))
	r.runs("db", r.pack, "saved")
	r.hasRows("db", 5)
	r.must(r.returnTo(r.ctx, r.latestCheckpoint(), checkpoints.ScopeUsual))
	r.runs("db", committed, "after the commit")
	r.hasRows("db", 7)

	released := r.release("release", nil)
	r.edit("db", "after the release")
	if r.leavesOut(restore(checkpoints.ScopeUsual)) {
		t.Error("the restore after a release says that it leaves the disk out")
	}
	r.runs("db", released, "saved")
	r.hasRows("db", 5)
	r.edit("db", "after the release")
	r.write("db", 9)
	if r.leavesOut(restore(checkpoints.ScopeWithPack)) {
		t.Error("the restore with the pack says that it leaves the disk out")
	}
	r.runs("db", r.pack, "saved")
	r.hasRows("db", 5)
	r.must(r.returnTo(r.ctx, r.latestCheckpoint(), checkpoints.ScopeWithPack))
	r.runs("db", released, "after the release")
	r.hasRows("db", 9)

	r.must(lifecycle.ScaleWithSeparateData(r.ctx, r.c, r.instance("db"), 2))
	r.must(await.Ready(r.ctx, r.c, r.instance("db").ID, await.Release{Pack: released.String(), All: true}))
	if r.leavesOut(func(ctx context.Context) error { return r.checkpoint(ctx, "two") }) {
		t.Error("the checkpoint of two replicas leaves their disks out, although one has data")
	}
	r.must(lifecycle.Scale(r.ctx, r.c, r.instance("db"), 3)) // the restore must not wait for a third node
	r.must(r.returnTo(r.ctx, "two", checkpoints.ScopeUsual))
}

func TestRestoreUndoesACommitButNotANewKernel(t *testing.T) {
	r := newDataRig(t)
	r.shipWithRows(ship.Settings{})
	r.edit("db", "saved")
	r.must(r.checkpoint(r.ctx, "one"))
	file, first := r.backUp(false), r.pack
	r.must(r.cfg.Store.Use(r.ctx, func(s *store.Store) error {
		root, err := s.Pack(r.ctx, first)
		r.must(err)
		base, err := s.Base(r.ctx, root.Base)
		r.must(err)
		newer, upgraded := *base, *root
		newer.KernelVersion = "7"
		upgraded.Base, err = s.PutBase(r.ctx, newer, r.key)
		r.must(err)
		r.pack, err = s.PutPack(r.ctx, upgraded, r.key)
		return err
	}))

	r.release("commit", &first)
	r.must(r.returnTo(r.ctx, "one", checkpoints.ScopeUsual))
	r.runs("db", r.pack, "saved")

	r.release("commit", &first)
	_, err := r.restore(r.ctx, file, restore.Target{})
	r.must(err)
	r.runs("db", r.pack, "saved")
}

func TestCopiesOfAnInstanceWithoutVolumes(t *testing.T) {
	r := newDataRig(t)
	r.must(r.cfg.Store.Use(r.ctx, func(s *store.Store) error {
		r.pack = (&client{t: t, owner: r.key, store: s}).pack("data")
		return nil
	}))
	shipped, err := ship.Run(r.ctx, r.c, ship.Request{Pack: r.pack, Name: "db", Replicas: 1})
	r.must(err)
	r.must(await.Ready(r.ctx, r.c, shipped.ID, await.Release{Pack: r.pack.String()}))
	r.edit("db", "saved")
	r.must(r.checkpoint(r.ctx, "one"))
	file := r.backUp(false)
	if m, err := restore.CheckBackup(bytes.NewReader(file), "the backup", r.key); err != nil || m.Version <= 2 {
		t.Errorf("the backup has version %d, which has no disk: %v", m.Version, err)
	}
	_, err = restore.Clone(r.ctx, r.c, verbs.Ref{Name: "db"}, restore.Target{Name: "copy"}, false)
	r.must(err)
	r.runs("copy", r.pack, "saved")

	r.edit("db", "later")
	r.must(r.returnTo(r.ctx, "one", checkpoints.ScopeUsual))
	r.runs("db", r.pack, "saved")

	r.edit("db", "later")
	r.must(lifecycle.Stop(r.ctx, r.c, r.instance("db")))
	_, err = r.restore(r.ctx, file, restore.Target{})
	r.must(err)
	r.runs("db", r.pack, "saved")

	released := r.releaseAs(ship.Request{Starts: true}, "release", nil)
	r.runs("db", released, "saved")
	r.edit("db", "later")
	_, err = r.restore(r.ctx, file, restore.Target{})
	r.must(err)
	r.runs("db", released, "saved")
}

func TestAReleaseWithoutTheVolumeIsNoSilentWayBack(t *testing.T) {
	r := newDataRig(t)
	withVolume := r.pack
	r.pack = r.packWith("")
	shipped, err := ship.Run(r.ctx, r.c, ship.Request{Pack: r.pack, Name: "db", Replicas: 1})
	r.must(err)
	r.must(await.Ready(r.ctx, r.c, shipped.ID, await.Release{Pack: r.pack.String()}))
	r.pack = withVolume
	r.release("with the volume", nil)
	r.must(r.checkpoint(r.ctx, "one"))

	back := rollback.PackRequest{Instance: r.instance("db"), Wait: true}
	step, err := rollback.PlanToPack(r.ctx, r.c, back)
	r.must(err)
	if !slices.Equal(step.LeftVolumes, []string{"/data"}) {
		t.Errorf("the plan hides the volumes %v", step.LeftVolumes)
	}
	_, err = rollback.ToPack(r.ctx, r.c, back)
	r.must(err)
	before := r.instance("db").Generation
	if err := r.returnTo(r.ctx, "one", checkpoints.ScopeUsual); verbs.ExitCode(err) != api.ExitUsage || r.instance("db").Generation != before {
		t.Errorf("a checkpoint of volumes that the release lacks: %v", err)
	}
}

func TestEraseDeletedVolumes(t *testing.T) {
	r := newDataRig(t)
	r.shipWithRows(ship.Settings{})
	deleted := r.instance("db")
	r.must(r.checkpoint(r.ctx, "one"))
	node, err := r.c.APIOf(r.ctx, deleted.Replicas[0].Node)
	r.must(err)
	if err := node.EraseVolumes(r.ctx, appspec.VMID(deleted.ID, 0)); verbs.ExitCode(err) != api.ExitNotFound {
		t.Errorf("erasing the volumes of an instance that exists: %v", err)
	}
	r.remove("db")
	r.shipWithRows(ship.Settings{})

	cfg, key := r.cfg, nodetest.NewKey(t)
	cfg.Key = func() (ed25519.PrivateKey, error) { return key, nil }
	stranger, err := verbs.Dial(r.ctx, cfg)
	r.must(err)
	defer stranger.Close()
	theirs, err := stranger.APIOf(r.ctx, deleted.Replicas[0].Node)
	r.must(err)
	if err := theirs.EraseVolumes(r.ctx, appspec.VMID(deleted.ID, 0)); verbs.ExitCode(err) != api.ExitNotFound {
		t.Errorf("erasing the volumes of another owner: %v", err)
	}

	p, err := restore.PlanErase(r.ctx, r.c, verbs.Ref{Name: "db", Slot: -1})
	r.must(err)
	erased, err := restore.Erase(r.ctx, r.c, p)
	_, left := os.Stat(filepath.Dir(r.volumesFile(deleted, deleted.Replicas[0])))
	if err != nil || len(erased) != 1 || !errors.Is(left, os.ErrNotExist) {
		t.Errorf("erased %+v: %v; their folder: %v", erased, err, left)
	}
	r.hasRows("db", 5)
	testwait.Until(t, time.Minute, "the event", func() (recorded bool) {
		r.must(node.History(r.ctx, api.HistoryOptions{}, func(e history.PastEvent) error {
			recorded = recorded || e.Kind == api.UseErase && e.Instance == deleted.ID
			return nil
		}))
		return recorded
	})
}
