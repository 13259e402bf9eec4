package main

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/lifecycle"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/app/variables"
	verbs "github.com/formthefog/formation/cmd/internal/owner/conn/client"
	route "github.com/formthefog/formation/cmd/internal/owner/conn/swarm"
	"github.com/formthefog/formation/cmd/internal/owner/data/backups"
	"github.com/formthefog/formation/cmd/internal/owner/data/restore"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/store"
	storerun "github.com/formthefog/formation/store/run"
)

// dataRig is two real nodes with fake VMs, and an owner who uses the client. An app's rows are bytes
// in the file of its volumes.
type dataRig struct {
	t     *testing.T
	ctx   context.Context
	procs []*proc
	key   ed25519.PrivateKey
	cfg   verbs.Config
	pack  cid.Cid // has the volume /data
	c     *verbs.Client
}

func newDataRig(t *testing.T) *dataRig {
	r := newDataRigOn(t, func(*dataRig) []*proc { return swarm(t, 2) })
	r.awaitFirstObservations()
	return r
}

// awaitFirstObservations waits until the first node has probed the others, and its history records changes. A test
// can be over within the second that both take.
func (r *dataRig) awaitFirstObservations() {
	testwait.Until(r.t, time.Minute, "the first node's probes and history", func() (records bool) {
		nodes, err := r.c.API().Nodes(r.ctx)
		r.must(err)
		r.must(r.c.API().History(r.ctx, api.HistoryOptions{}, func(e history.PastEvent) error {
			records = records || e.Kind == history.KindSynchronised
			return nil
		}))
		return records && !slices.ContainsFunc(nodes, func(n api.Node) bool { return n.Live != "alive" })
	})
}

func newDataRigOn(t *testing.T, startNodes func(*dataRig) []*proc) *dataRig {
	t.Parallel()
	limit := 15 * time.Minute
	if testtier.All() { // the tests are longer, and their daemons have the race detector
		limit = time.Hour
	}
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	t.Cleanup(cancel)
	r := &dataRig{t: t, ctx: ctx, key: nodetest.NewKey(t)}
	r.procs = startNodes(r)
	r.cfg = verbs.Config{
		Route: route.Route{Socket: r.procs[0].socket()}, Store: &verbs.Store{Dir: t.TempDir()},
		Key: func() (ed25519.PrivateKey, error) { return r.key, nil },
	}
	r.pack = r.packWith("/data")
	r.dial()
	return r
}

func (r *dataRig) must(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

func (r *dataRig) dial() {
	c, err := verbs.Dial(r.ctx, r.cfg)
	r.must(err)
	r.t.Cleanup(func() { _ = c.Close() }) // its nodes may be gone
	r.c = c
}

func (r *dataRig) packWith(volume string, entrypoint ...string) (id cid.Cid) {
	r.must(r.cfg.Store.Use(r.ctx, func(s *store.Store) error {
		root, err := s.Pack(r.ctx, (&client{t: r.t, owner: r.key, store: s}).pack("data"))
		if err != nil {
			return err
		}
		root.Run.Volumes, root.Run.Entrypoint = []storerun.Volume{{Path: volume, Bytes: 1 << 30}}, append(root.Run.Entrypoint, entrypoint...)
		root.Run.Replicate.Mode = storerun.ReplicateOff // write goes past the log
		if volume == "" {
			root.Run.Volumes = nil
		}
		id, err = s.PutPack(r.ctx, *root, r.key)
		return err
	}))
	return id
}

// shipWithRows runs the instance db, and writes five rows.
func (r *dataRig) shipWithRows(settings ship.Settings, secrets ...edit.Secret) {
	shipped, err := ship.Run(r.ctx, r.c, ship.Request{Pack: r.pack, Name: "db", Settings: settings, Secrets: secrets})
	r.must(err)
	r.must(await.Ready(r.ctx, r.c, shipped.ID, await.Release{Pack: r.pack.String()}))
	r.write("db", 5)
}

func (r *dataRig) find(name string) (api.Instance, error) {
	return r.c.FindWhole(r.ctx, verbs.Ref{Text: name, Name: name, Slot: -1})
}

func (r *dataRig) instance(name string) api.Instance {
	r.t.Helper()
	i, err := r.find(name)
	r.must(err)
	return i
}

// variablesOf returns an instance's variables as its owner reads them.
func (r *dataRig) variablesOf(name string) map[string]string {
	r.t.Helper()
	return variables.RevealIn(r.c, r.instance(name)).Spec.Env
}

func (r *dataRig) procOf(node stmt.Key) *proc {
	return r.procs[slices.IndexFunc(r.procs, func(p *proc) bool { return p.key == node })]
}

func (r *dataRig) volumesFile(i api.Instance, replica api.Replica) string {
	return filepath.Join(r.procOf(replica.Node).dir, "data", "vms", ".volumes", appspec.VMID(i.ID, replica.Slot), "disk.raw")
}

func (r *dataRig) write(name string, rows int) {
	i := r.instance(name)
	f, err := os.OpenFile(r.volumesFile(i, i.Replicas[slices.IndexFunc(i.Replicas, func(r api.Replica) bool { return r.Slot == 0 })]), os.O_WRONLY, 0)
	r.must(err)
	_, err = f.WriteAt(bytes.Repeat([]byte{'r'}, rows), 0)
	r.must(errors.Join(err, f.Close()))
}

// wantRows fails unless each VM of an instance that has started has one of these numbers of rows.
// It returns how many such VMs there are.
func (r *dataRig) wantRows(name string, want ...int) (started int) {
	r.t.Helper()
	i, err := r.find(name)
	if err != nil && verbs.ExitCode(err) == api.ExitNotFound {
		return 0
	}
	r.must(err)
	for _, replica := range i.Replicas {
		if replica.StartedAt == nil && replica.Phase != "stopped" {
			continue
		}
		var f *os.File
		testwait.UntilNil(r.t, time.Minute, "a swap of the volumes to end", func() (err error) {
			f, err = os.Open(r.volumesFile(i, replica))
			return err
		})
		data, err := io.ReadAll(io.LimitReader(f, 1<<10))
		r.must(errors.Join(err, f.Close()))
		if n := bytes.Count(data, []byte{'r'}); !slices.Contains(want, n) {
			r.t.Fatalf("%s has started on %s with %d rows, want %v", name, replica.Node, n, want)
		}
		started++
	}
	return started
}

// hasRows fails unless exactly one VM of an instance has started, and has these rows.
func (r *dataRig) hasRows(name string, rows int) {
	r.t.Helper()
	if n := r.wantRows(name, rows); n != 1 {
		r.t.Fatalf("%d VMs of %s have started, want 1", n, name)
	}
}

func (r *dataRig) backUp(noSecrets bool) []byte {
	var file bytes.Buffer
	_, err := backups.Create(r.ctx, r.c, backups.Request{Instance: verbs.Ref{Name: "db"}, To: &file, NoSecrets: noSecrets})
	r.must(err)
	return file.Bytes()
}

func (r *dataRig) restore(ctx context.Context, file []byte, to restore.Target) (restore.Result, error) {
	b, err := restore.OpenBackup(bytes.NewBuffer(file), "the backup", r.key) // like a pipe, it cannot seek
	if err != nil {
		return restore.Result{}, err
	}
	return restore.Run(ctx, r.c, b, to)
}

func (r *dataRig) remove(name string) {
	_, err := lifecycle.Delete(r.ctx, r.c, r.instance(name))
	r.must(err)
}

// killAll kills and restarts every formd, on its old ports. Fake VMs die with their formd.
func (r *dataRig) killAll() {
	for _, p := range r.procs {
		p.kill()
	}
	for _, p := range r.procs {
		for n, arg := range p.args {
			at := slices.IndexFunc(p.addrs, func(a string) bool { return strings.Contains(a, "/tcp/") == strings.Contains(arg, "/tcp/") })
			if strings.HasPrefix(arg, "/ip4/") {
				p.args[n], _, _ = strings.Cut(p.addrs[at], "/p2p/")
			}
		}
		p.start()
	}
}

func (r *dataRig) waitForCode(name string, code codes.Code) {
	r.t.Helper()
	testwait.UntilNil(r.t, time.Minute, fmt.Sprintf("%s to have the code %s", name, code), func() error {
		if i := r.instance(name); i.Code != code {
			return fmt.Errorf("%s: %s", i.Code, i.Reason)
		}
		return nil
	})
}

// waitUntilBack waits until each node reaches the other, and connects again.
func (r *dataRig) waitUntilBack() {
	for _, p := range r.procs {
		testwait.UntilNil(r.t, time.Minute, "the nodes to meet again", func() error {
			nodes, err := p.local.Nodes(r.ctx)
			if err == nil && slices.ContainsFunc(nodes, func(n api.Node) bool { return n.Live != "alive" }) {
				err = fmt.Errorf("%+v", nodes)
			}
			return err
		})
	}
	r.dial()
}
