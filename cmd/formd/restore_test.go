package main

import (
	"bytes"
	"context"
	"errors"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/lifecycle"
	"github.com/formthefog/formation/cmd/internal/owner/app/secrets"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	verbs "github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/backups"
	"github.com/formthefog/formation/cmd/internal/owner/data/restore"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/backup"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/store"
	storerun "github.com/formthefog/formation/store/run"
)

func TestClientAloneShipsBacksUpAndRestores(t *testing.T) {
	r := newDataRig(t)
	done, err := shipBackUpAndRestore(r.ctx, r.cfg, r.pack, func(id string) { r.write(id, 5) })
	r.must(err)
	r.hasRows("copy", 5)
	if i := done.Instance; i.Status != api.StatusSuccess || len(i.Spec.Env)+len(i.Spec.Restoring)+len(i.Spec.HeldFor) > 0 || !maps.Equal(i.Spec.Labels, r.instance("db").Spec.Labels) {
		t.Errorf("the copy is %+v; want it ready, and nothing of the restore left in its spec", i)
	}
	var starts int
	r.must(r.procOf(done.Node).local.History(r.ctx, api.HistoryOptions{}, func(e history.PastEvent) error {
		if e.Instance == done.Instance.ID && e.Kind == "vm-started" {
			starts++
		}
		return nil
	}))
	if starts != 1 {
		t.Errorf("the copy's VM started %d times, want once", starts)
	}
}

var password = edit.Secret{Name: "PASSWORD", Value: []byte("tulip-42")}

// secretsOf returns the values of an instance's secrets, and the variables of its bundle.
func (r *dataRig) secretsOf(name string) (out []string) {
	done, err := backups.Create(r.ctx, r.c, backups.Request{Instance: verbs.Ref{Name: name}, To: io.Discard})
	r.must(err)
	parts := map[string][]byte{}
	for _, s := range done.Secrets {
		if storerun.IsVariablesSecret(s.Name) {
			parts[s.Name] = s.Value
		} else {
			out = append(out, s.Name+"="+string(s.Value))
		}
	}
	bundled, err := storerun.UnpackVariables(parts)
	r.must(err)
	return append(out, bundled...)
}

func TestCopiesStartAsTheOriginalWas(t *testing.T) {
	r := newDataRig(t)
	bundle, err := ship.BundleVariables(map[string]string{"QUEUE": "production", "MAIL": "on"})
	r.must(err)
	const friend = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIBVbxQ4PjMGYqKGGgPuTmn0Q0sPz6S1xkUVvWJ0Bd4Zs friend"
	r.shipWithRows(ship.Settings{Env: verbs.Edits{Set: map[string]string{"MODE": "live"}}, SSHKeys: []string{friend}}, append(bundle, password)...)
	r.must(admin.Delegate(r.ctx, r.c, r.instance("db"), stmt.KeyOf(nodetest.NewKey(t)), true))
	original, file := r.instance("db").Spec, r.backUp(false)

	_, err = restore.Clone(r.ctx, r.c, verbs.Ref{Name: "db"}, restore.Target{Name: "test", Env: verbs.Edits{Set: map[string]string{"QUEUE": "test"}}}, false)
	r.must(err)
	r.hasRows("test", 5)
	if got, want := r.secretsOf("test"), []string{"PASSWORD=tulip-42", "MAIL=on"}; !slices.Equal(got, want) || r.variablesOf("test")["QUEUE"] != "test" {
		t.Errorf("the clone's secrets are %v, want %v: a secret would hide the variable that overrides it", got, want)
	}

	own := restore.Target{Name: "held", Secrets: []edit.Secret{password, {Name: "QUEUE", Value: []byte("test"), Env: true}}}
	if done, err := restore.Clone(r.ctx, r.c, verbs.Ref{Name: "db"}, own, true); err != nil || len(done.HeldFor) == 0 {
		t.Errorf("one variable should not replace the bundle of a clone without secrets: %v", err)
	}
	own.Name, own.AllVariables = "own", true
	if _, err := restore.Clone(r.ctx, r.c, verbs.Ref{Name: "db"}, own, true); verbs.ExitCode(err) != api.ExitUsage || !strings.Contains(err.Error(), "had: MAIL;") {
		t.Errorf("a file without MAIL should be refused, but the clone returned %v", err)
	}
	own.Secrets = append(own.Secrets, edit.Secret{Name: "MAIL", Env: true})
	if done, err := restore.Clone(r.ctx, r.c, verbs.Ref{Name: "db"}, own, true); err != nil || len(done.HeldFor) > 0 {
		t.Errorf("a file of variables should replace the bundle, but the clone is held for %v: %v", done.HeldFor, err)
	}

	r.remove("db")
	_, err = r.restore(r.ctx, file, restore.Target{})
	r.must(err)
	r.hasRows("db", 5)
	if got, want := r.secretsOf("db"), []string{"PASSWORD=tulip-42", "MAIL=on", "QUEUE=production"}; !slices.Equal(got, want) {
		t.Errorf("the restored secrets are %v, want %v", got, want)
	}
	if s := r.instance("db").Spec; !maps.Equal(s.Env, original.Env) || !slices.Equal(s.SSHKeys, original.SSHKeys) || len(s.Delegates) > 0 {
		t.Errorf("the restored settings are %+v; want those of %+v, without the delegate", s, original)
	}
}

// withoutSettings rewrites a backup like a stored one that lacks the settings.
func (r *dataRig) withoutSettings(file []byte) []byte {
	b, err := backup.Open(bytes.NewReader(file), r.key)
	r.must(err)
	var disk, out bytes.Buffer
	_, err = b.Pack()
	r.must(err)
	r.must(b.Disk(&disk))
	b.Manifest.Settings, b.Manifest.Secrets = nil, nil
	b.Manifest.DiskBytes, b.Manifest.NoVolumes = 0, false
	r.must(r.cfg.Store.Use(r.ctx, func(s *store.Store) error {
		return backup.WriteDisks(&out, stmt.KeyOf(r.key), b.Manifest, func(w io.Writer) error { return s.Export(r.ctx, r.pack, w) }, 0, int64(disk.Len()), &disk)
	}))
	return out.Bytes()
}

func TestAppIsHeldUntilItsSecretsAreSet(t *testing.T) {
	r := newDataRig(t)
	token := edit.Secret{Name: "TOKEN", Value: []byte("t"), Env: true}
	r.shipWithRows(ship.Settings{}, password, token)
	named := r.backUp(true)
	old := r.withoutSettings(named)
	if b, err := backup.Open(bytes.NewReader(named), r.key); err != nil || len(b.Manifest.Secrets) > 0 {
		t.Fatalf("a backup without secrets has some: %v", err)
	}
	held := func(done restore.Result, err error) func(...string) {
		r.must(err)
		return func(want ...string) {
			t.Helper()
			r.hasRows(done.Instance.Name, 5)
			if !slices.Equal(done.HeldFor, want) || done.Instance.Code != codes.Held {
				t.Fatalf("%s has the code %s and is held for %v, want %v", done.Instance.Name, done.Instance.Code, done.HeldFor, want)
			}
		}
	}
	set := func(name string, s edit.Secret) {
		_, err := secrets.Set(r.ctx, r.c, r.instance(name), s.Name, s.Value, nil)
		r.must(err)
	}
	stillHeld := func(name, after string) {
		t.Helper()
		if len(r.instance(name).Spec.HeldFor) == 0 {
			t.Fatalf("%s is no longer held after %s", name, after)
		}
	}

	held(r.restore(r.ctx, named, restore.Target{Name: "named"}))("PASSWORD", "$TOKEN")
	set("named", token)
	r.must(lifecycle.Start(r.ctx, r.c, r.instance("named")))
	stillHeld("named", "one of two secrets and a start")
	r.waitForCode("named", codes.Held)
	testwait.UntilNil(t, 2*time.Minute, "a status that names only the missing secret", func() error {
		if reason := r.instance("named").Reason; !strings.HasSuffix(reason, "are set: PASSWORD") {
			return errors.New(reason)
		}
		return nil
	})
	if err := await.Ready(r.ctx, r.c, r.instance("named").ID, await.Release{Pack: r.pack.String()}); codes.Of(err) != codes.Held {
		t.Errorf("a wait for the held app ends with %v, want the code %s", err, codes.Held)
	}
	set("named", password)
	r.waitForCode("named", codes.Ready)
	if list, err := secrets.List(r.ctx, r.c, r.instance("named")); err != nil || len(list) != 2 || list[0].Env || !list[1].Env {
		t.Errorf("the secrets are %+v; want TOKEN to be a variable again, and PASSWORD a file: %v", list, err)
	}

	held(r.restore(r.ctx, old, restore.Target{Name: "beside"}))("$TOKEN", "PASSWORD") // as db has them
	set("beside", password)
	r.must(secrets.Remove(r.ctx, r.c, r.instance("beside"), "TOKEN"))
	r.waitForCode("beside", codes.Ready)

	r.removeWithoutRecord("db")
	held(restore.Deleted(r.ctx, r.c, verbs.Ref{Name: "db", Slot: -1}, restore.Target{Name: "back"}))("$TOKEN", "PASSWORD")
	_, err := ship.Run(r.ctx, r.c, ship.Request{Pack: r.pack, Name: "back", Secrets: []edit.Secret{password, {Name: "TOKEN", Value: token.Value}}})
	r.must(err)
	stillHeld("back", "a ship with a file in place of its variable")
	_, err = ship.Run(r.ctx, r.c, ship.Request{Pack: r.pack, Name: "back", Secrets: []edit.Secret{token}})
	r.must(err)
	r.waitForCode("back", codes.Ready)
	r.hasRows("back", 5)

	held(r.restore(r.ctx, old, restore.Target{}))(appspec.UnknownSecrets)
	r.must(lifecycle.Restart(r.ctx, r.c, r.instance("db")))
	stillHeld("db", "a restart without any secret")
	set("db", token)
	stillHeld("db", "one secret, which may not be the password")
	r.must(lifecycle.Stop(r.ctx, r.c, r.instance("db")))
	r.must(lifecycle.Start(r.ctx, r.c, r.instance("db")))
	stillHeld("db", "a stop and its start")
	r.must(lifecycle.Start(r.ctx, r.c, r.instance("db")))
	r.waitForCode("db", codes.Ready)
	r.hasRows("db", 5)
}

func TestRestoreIntoAnExistingInstance(t *testing.T) {
	r := newDataRig(t)
	r.shipWithRows(ship.Settings{})
	file := r.backUp(false)
	r.write("db", 7)

	// The disk is whole, but the end of the file is missing.
	if _, err := r.restore(r.ctx, file[:len(file)-1], restore.Target{}); err == nil || !strings.Contains(err.Error(), "not a complete backup") {
		t.Errorf("a truncated backup: %v", err)
	}
	r.hasRows("db", 7)

	r.must(lifecycle.Stop(r.ctx, r.c, r.instance("db")))
	done, err := r.restore(r.ctx, file, restore.Target{})
	r.must(err)
	r.hasRows("db", 5)
	kept, err := filepath.Glob(filepath.Join(filepath.Dir(r.volumesFile(done.Instance, api.Replica{Node: done.Node})), "checkpoints", "before-*", "disk.raw"))
	if err != nil || len(kept) != 1 || done.Instance.Code != codes.Stopped {
		t.Fatalf("the instance is %s, with the checkpoints %v; want it stopped, with one of the replaced rows: %v", done.Instance.Code, kept, err)
	}
	f, err := os.Open(kept[0])
	r.must(err)
	defer f.Close()
	if rows, err := io.ReadAll(io.LimitReader(f, 8)); err != nil || string(rows) != "rrrrrrr\x00" {
		t.Errorf("the checkpoint has %q, want the seven replaced rows: %v", rows, err)
	}
}

// Volumes never shrink, so they can be larger than the pack in their backup says.
func TestVolumesThatHaveOutgrownTheirPackAreRestored(t *testing.T) {
	r := newDataRig(t)
	small := r.pack
	r.must(r.cfg.Store.Use(r.ctx, func(s *store.Store) error {
		root, err := s.Pack(r.ctx, small)
		r.must(err)
		root.Run.Volumes = append(root.Run.Volumes, storerun.Volume{Path: "/removed", Bytes: root.Run.DiskBytes + 1<<30})
		r.pack, err = s.PutPack(r.ctx, *root, r.key)
		return err
	}))
	r.shipWithRows(ship.Settings{})
	r.pack = small
	r.release("without that volume", nil)
	file, size := r.backUp(false), r.instance("db").Spec.DiskBytes

	r.write("db", 7)
	if _, err := r.restore(r.ctx, file, restore.Target{New: true}); verbs.ExitCode(err) != api.ExitUsage {
		t.Errorf("a restore that may only create an instance: %v", err)
	}
	r.hasRows("db", 7)

	r.remove("db")
	done, err := r.restore(r.ctx, file, restore.Target{New: true, Replicate: storerun.Replication{Mode: storerun.ReplicateSync}})
	r.must(err)
	if done.Instance.Spec.DiskBytes != size {
		t.Errorf("it asks for %d bytes, and the original asked for %d", done.Instance.Spec.DiskBytes, size)
	}
	r.hasRows("db", 5)
}

func TestRestoreOfAnInstanceThatIsStoppedMeanwhile(t *testing.T) {
	r := newDataRig(t)
	r.shipWithRows(ship.Settings{})
	file := r.backUp(false)
	stop := sync.OnceFunc(func() {
		r.must(lifecycle.Stop(r.ctx, r.c, r.instance("copy")))
		r.waitForCode("copy", codes.Stopped)
	})
	ctx := progress.WithObserver(r.ctx, func(e progress.Event) {
		if e.Kind == verbs.KindRestore && e.Type != progress.TypeNote { // the upload begins
			stop()
		}
	})
	done, err := r.restore(ctx, file, restore.Target{Name: "copy"})
	r.must(err)
	if done.Instance.Code != codes.Stopped {
		t.Errorf("the copy is %s, want stopped", done.Instance.Code)
	}
	r.hasRows("copy", 5)
	r.must(lifecycle.Start(r.ctx, r.c, r.instance("copy")))
	r.waitForCode("copy", codes.Ready)
	r.hasRows("copy", 5)
}

func TestBackupWithoutItsBaseOnAnotherMachine(t *testing.T) {
	r := newDataRig(t)
	r.shipWithRows(ship.Settings{})
	var file bytes.Buffer
	_, err := backups.Create(r.ctx, r.c, backups.Request{Instance: verbs.Ref{Name: "db"}, To: &file, NoBase: true})
	r.must(err)
	r.cfg.Store = &verbs.Store{Dir: t.TempDir()}
	r.dial()
	_, err = r.restore(r.ctx, file.Bytes(), restore.Target{Name: "copy"})
	r.must(err)
	r.hasRows("copy", 5)

	r.cfg.Route.Socket, r.cfg.Store = swarm(t, 1)[0].socket(), &verbs.Store{Dir: t.TempDir()}
	r.dial()
	if _, err := r.restore(r.ctx, file.Bytes(), restore.Target{}); verbs.ExitCode(err) != api.ExitNotFound || !strings.Contains(err.Error(), "lacks the base") {
		t.Errorf("in a network without the base: %v", err)
	}
}

// The status shows the command without its flags, so the repetition must not undo them.
func TestResumedCloneKeepsTheFirstCommandsChoices(t *testing.T) {
	r := newDataRig(t)
	r.shipWithRows(ship.Settings{}, password)
	ctx, cancel := context.WithCancel(r.ctx)
	defer cancel()
	ctx = progress.WithObserver(ctx, func(e progress.Event) {
		if e.Kind == verbs.KindRestore { // the instance exists
			cancel()
		}
	})
	if _, err := restore.Clone(ctx, r.c, verbs.Ref{Name: "db"}, restore.Target{Name: "test"}, true); err == nil {
		t.Fatal("the interrupted clone succeeded")
	}
	done, err := restore.Clone(r.ctx, r.c, verbs.Ref{Name: "db"}, restore.Target{Name: "test"}, false)
	r.must(err)
	r.hasRows("test", 5)
	if len(r.secretsOf("test")) > 0 || !slices.Equal(done.HeldFor, []string{"PASSWORD"}) {
		t.Errorf("the clone has the secrets %v, and is held for %v; want it held without any", r.secretsOf("test"), done.HeldFor)
	}
}

func TestRestoreOfADeletedInstanceNamesEarlierOnes(t *testing.T) {
	r := newDataRig(t)
	var ids []string
	for range 2 {
		r.shipWithRows(ship.Settings{})
		i := r.instance("db")
		ids = append(ids, i.ID)
		r.remove("db")
		testwait.Until(t, time.Minute, "the node to keep the volumes", func() bool {
			node, err := r.c.APIOf(r.ctx, i.Replicas[0].Node)
			r.must(err)
			left, err := node.LeftVolumes(r.ctx)
			return err == nil && slices.ContainsFunc(left, func(v api.LeftVolumes) bool { return v.ID == i.ID+"-0" })
		})
	}
	var warned atomic.Bool
	ctx := progress.WithObserver(r.ctx, func(e progress.Event) {
		if e.Type == progress.TypeWarning && strings.Contains(e.Text, "form restore --deleted "+ids[0]) {
			warned.Store(true)
		}
	})
	_, err := restore.Deleted(ctx, r.c, verbs.Ref{Name: "db", Slot: -1}, restore.Target{})
	r.must(err)
	if !warned.Load() {
		t.Error("no warning names the earlier instance")
	}
	r.hasRows("db", 5)

	r.remove("db")
	done, err := restore.Deleted(r.ctx, r.c, verbs.Ref{Name: ids[0], Slot: -1}, restore.Target{})
	r.must(err)
	if done.Instance.Name != "db" {
		t.Errorf("restored by its ID, the instance is named %s", done.Instance.Name)
	}
}

// Other volumes of that name are at hand, while those that the user means are on a stopped node.
func TestRestoreOfADeletedInstanceWaitsForTheRightVolumes(t *testing.T) {
	for _, other := range []string{"another replica", "an earlier instance"} {
		t.Run(other, func(t *testing.T) {
			r := newDataRig(t)
			hostOf := func(slot int) *proc {
				replicas := r.instance("db").Replicas
				return r.procOf(replicas[slices.IndexFunc(replicas, func(c api.Replica) bool { return c.Slot == slot })].Node)
			}
			var near *proc
			if other == "an earlier instance" {
				r.shipWithRows(ship.Settings{})
				near = hostOf(0)
				r.write("db", 9)
				r.remove("db")
				r.must(near.local.Drain(r.ctx, true))
				for _, p := range r.procs {
					testwait.Until(t, time.Minute, "every node to know of the drain", func() bool {
						nodes, err := p.local.Nodes(r.ctx)
						return err == nil && slices.ContainsFunc(nodes, func(n api.Node) bool { return n.Draining })
					})
				}
				r.shipWithRows(ship.Settings{})
			} else {
				r.shipWithRows(ship.Settings{Replicas: 2})
				r.must(await.Ready(r.ctx, r.c, r.instance("db").ID, await.Release{Pack: r.pack.String(), All: true}))
				near = hostOf(1)
			}
			far, id, helper := hostOf(0), r.instance("db").ID, stmt.KeyOf(nodetest.NewKey(t))
			r.cfg.Route.Socket = near.socket()
			r.dial()
			testwait.Until(t, time.Minute, "the history to have the instance", func() (has bool) {
				r.must(near.local.History(r.ctx, api.HistoryOptions{Instance: id}, func(history.PastEvent) error { has = true; return nil }))
				if !has { // a node records no changes during its first second
					r.must(admin.Delegate(r.ctx, r.c, r.instance("db"), helper, len(r.instance("db").Spec.Delegates) == 0))
				}
				return has
			})
			r.must(far.cmd.Process.Signal(syscall.SIGSTOP))
			r.remove("db")
			testwait.Until(t, time.Minute, "the near node to keep volumes", func() bool {
				node, err := r.c.APIOf(r.ctx, near.key)
				r.must(err)
				left, err := node.LeftVolumes(r.ctx)
				return err == nil && len(left) > 0
			})
			var waited atomic.Bool
			ctx := progress.WithObserver(r.ctx, func(e progress.Event) {
				if strings.Contains(e.Text, "not found yet") && !waited.Swap(true) {
					r.must(far.cmd.Process.Signal(syscall.SIGCONT))
				}
			})
			done, err := restore.Deleted(ctx, r.c, verbs.Ref{Name: "db", Slot: -1}, restore.Target{})
			r.must(err)
			if !waited.Load() || done.Node != far.key {
				t.Fatalf("waited: %v; restored on %s, want %s", waited.Load(), done.Node, far.key)
			}
			if got := r.runOnVolumes(0, "read", "6"); got != "rrrrr\x00" {
				t.Errorf("db/0 has %q", got)
			}
		})
	}
}

func TestOtherReplicasDoNotStartEmpty(t *testing.T) {
	r := newDataRig(t)
	r.shipWithRows(ship.Settings{Replicas: 2})
	file := r.backUp(false)
	for _, name := range []string{"filled", "emptied"} {
		done, err := r.restore(r.ctx, file, restore.Target{Name: name})
		r.must(err)
		r.waitForCode(name, codes.AwaitsData)
		r.hasRows(name, 5)
		if !slices.Equal(done.Instance.Spec.Restoring, []int{1}) {
			t.Fatalf("the slots %v wait for their data, want slot 1", done.Instance.Spec.Restoring)
		}
	}
	_, err := r.restore(r.ctx, file, restore.Target{Name: "filled/1"})
	r.must(err)
	if r.wantRows("filled", 5) != 2 {
		t.Error("both replicas should run with the rows")
	}
	r.must(lifecycle.Start(r.ctx, r.c, r.instance("emptied")))
	r.waitForCode("emptied", codes.Ready)
	if r.wantRows("emptied", 5, 0) != 2 {
		t.Error("both replicas should run")
	}
}

// atStep calls fault at a call's nth event. reached tells afterwards whether there were so many.
func atStep(ctx context.Context, n int, fault func()) (_ context.Context, reached func() bool) {
	var mu sync.Mutex
	return progress.WithObserver(ctx, func(progress.Event) {
			mu.Lock()
			defer mu.Unlock()
			if n--; n == 0 {
				fault()
			}
		}), func() bool {
			mu.Lock()
			defer mu.Unlock()
			return n <= 0
		}
}

// Whatever happens at whichever step: success means that the data is there, the app never starts
// empty, and a repetition finishes the work.
func TestRestoreSurvivesAFaultAtEachStep(t *testing.T) {
	testtier.NeedSlow(t)
	t.Parallel()
	faults := map[string]func(r *dataRig, name string, n int, cancel func()){
		"the client ends": func(_ *dataRig, _ string, _ int, cancel func()) { cancel() },
		"formd is killed": func(r *dataRig, _ string, _ int, _ func()) { r.killAll() },
		"another pack is shipped": func(r *dataRig, name string, n int, _ func()) {
			if i, err := r.find(name); err == nil {
				_, err := ship.Run(r.ctx, r.c, ship.Request{Pack: r.packWith("/data", strings.Repeat("x", n)), Instance: i.ID, Secrets: []edit.Secret{password}})
				r.must(err)
			}
		},
	}
	for what, fault := range faults {
		for _, name := range []string{"db", "new", "clone"} {
			// A clone differs from "new" only in its source, and each restart of formd takes nine seconds.
			if !testtier.All() && (name == "clone" || what == "formd is killed") {
				continue
			}
			t.Run(what+"/"+name, func(t *testing.T) {
				r := newDataRig(t)
				r.shipWithRows(ship.Settings{}, password)
				file := r.backUp(false)
				restore := func(ctx context.Context) (err error) {
					to := (restore.Target{Name: name})
					if name == "clone" {
						_, err = restore.Clone(ctx, r.c, verbs.Ref{Name: "db"}, to, false)
					} else {
						_, err = r.restore(ctx, file, to)
					}
					return err
				}
				for n, more := 1, true; more; n++ {
					before := 5
					if name == "db" {
						before = 7
						r.write("db", before)
					}
					ctx, cancel := context.WithCancel(r.ctx)
					ctx, reached := atStep(ctx, n, func() { fault(r, name, n, cancel) })
					err := restore(ctx)
					cancel()
					more = reached()
					t.Logf("step %d: %v", n, err)
					if !more && n < 4 || err != nil && (!more || what == "another pack is shipped") {
						t.Fatalf("step %d was reached: %v; the restore returned %v", n, more, err)
					}
					if what == "formd is killed" {
						r.waitUntilBack()
					}
					r.wantRows(name, 5, before)
					if err != nil {
						err = restore(r.ctx)
					}
					if name == "clone" && verbs.ExitCode(err) == api.ExitUsage { // the node has finished it
						err = nil
					}
					r.must(err)
					r.must(await.Ready(r.ctx, r.c, r.instance(name).ID, await.Release{Pack: r.instance(name).Pack}))
					r.hasRows(name, 5)
					if name != "db" {
						r.remove(name)
					}
				}
			})
		}
	}
}
