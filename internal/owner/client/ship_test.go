package client

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"sync"
	"testing"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/store"
)

// putPack stores a pack named web whose only layer has this content.
func putPack(t *testing.T, c *Client, files string) (id cid.Cid) {
	t.Helper()
	must(t, c.WithStore(t.Context(), func(s *store.Store) error {
		image := func(kind, format, content string) store.Entry {
			path := filepath.Join(t.TempDir(), kind)
			must(t, os.WriteFile(path, []byte(content), 0o600))
			e, err := s.AddImage(t.Context(), path, kind, format)
			must(t, err)
			return e
		}
		base, err := s.PutBase(t.Context(), store.Base{Name: "test:1", Kernel: image("kernel", "vmlinuz", "k"), Rootfs: image("rootfs", "squashfs", "r")}, ownerKey)
		must(t, err)
		id, err = s.PutPack(t.Context(), store.Root{
			Name: "web", Base: base, Layers: []store.Entry{image("layer", "squashfs", files)},
			Run: store.RunConfig{VCPU: 1, MemoryBytes: 256 << 20, DiskBytes: 1 << 30, Entrypoint: []string{"/bin/true"}},
		}, ownerKey)
		return err
	}))
	return id
}

func (n *node) instances() []crdt.Spec { return n.state.View().InstancesOf(stmt.KeyOf(ownerKey)) }

func planShip(t *testing.T, c *Client, r ShipRequest) *ShipPlan {
	t.Helper()
	p, err := c.PlanShip(t.Context(), r)
	must(t, err)
	return p
}

func shipNow(t *testing.T, c *Client, r ShipRequest) string {
	t.Helper()
	done, err := c.Apply(t.Context(), planShip(t, c, r))
	must(t, err)
	return done.ID
}

func TestPlanSaysWhatApplyDoes(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	c := n.dial()
	first, second := putPack(t, c, "one"), putPack(t, c, "two")
	for _, step := range []struct {
		name            string
		request         ShipRequest
		isNew, replaces bool
		replicas        int
		notice          string
	}{
		{"a new instance", ShipRequest{Pack: first}, true, false, 2, ""},
		{"a setting", ShipRequest{Pack: first, Settings: Settings{Replicas: 3}}, false, false, 3, ""},
		{"other files", ShipRequest{Pack: second}, false, true, 3, "its disk is replaced"},
		{"other files on the same disk", ShipRequest{Pack: first, KeepDisk: true}, false, false, 3, "may end up mixed"},
	} {
		before, downloads, sent := n.instances(), n.requests(stmt.KeyOf(ownerKey).String()+"/statements"), n.requests("/fetch")
		p := planShip(t, c, step.request)
		if p.IsNew() != step.isNew || p.ReplacesDisk != step.replaces || p.After.Replicas != step.replicas || p.After.Pack != step.request.Pack.String() ||
			(step.notice == "") != (len(p.Notices) == 0) || !strings.Contains(fmt.Sprint(p.Notices), step.notice) {
			t.Errorf("%s: the plan is %+v", step.name, p)
		}
		if !reflect.DeepEqual(n.instances(), before) || n.requests("/fetch") != sent {
			t.Fatalf("%s: planning changed the swarm", step.name)
		}
		done, err := c.Apply(t.Context(), p)
		must(t, err)
		got := n.instances()[0]
		if got.ID != done.ID || got.Pack != p.After.Pack || got.Replicas != p.After.Replicas || got.Disk != p.After.Disk ||
			!step.isNew && (got.Disk != before[0].Disk) != step.replaces {
			t.Errorf("%s: planned %+v, got %+v", step.name, p.After, got)
		}
		if more := n.requests(stmt.KeyOf(ownerKey).String()+"/statements") - downloads; more != 1 {
			t.Errorf("%s: %d downloads of the owner's statements", step.name, more)
		}
		n.runReplica(done.ID)
	}
}

func TestApplyRefusesAStalePlan(t *testing.T) {
	t.Parallel()
	password := func(value string) []Secret { return []Secret{{Name: "PASSWORD", Value: []byte(value), Env: true}} }
	for name, meanwhile := range map[string]func(t *testing.T, c *Client, i api.Instance){
		"created": nil,
		"scaled":  func(t *testing.T, c *Client, i api.Instance) { must(t, c.Scale(t.Context(), i, 5)) },
		"a secret was set": func(t *testing.T, c *Client, i api.Instance) {
			_, err := c.SetSecret(t.Context(), i, "PASSWORD", []byte("theirs"), nil)
			must(t, err)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newNode(t)
			c := n.dial()
			old, r := ShipRequest{Pack: putPack(t, c, "one"), Secrets: password("old")}, ShipRequest{Pack: putPack(t, c, "two")}
			if name != "scaled" {
				r.Secrets = password("old")
			}
			p := planShip(t, c, r)
			id := shipNow(t, c, old)
			if meanwhile != nil {
				p = planShip(t, c, r)
				meanwhile(t, c, api.Instance{ID: id, Owner: stmt.KeyOf(ownerKey)})
			}
			before := n.instances()
			if _, err := c.Apply(t.Context(), p); !errors.Is(err, ErrStalePlan) || !reflect.DeepEqual(n.instances(), before) {
				t.Fatalf("Apply returned %v, and changed %+v to %+v", err, before, n.instances())
			}
			done, err := c.ApplyOrReplan(t.Context(), p)
			if now := n.instances(); err != nil || len(now) != 1 || done.ID != id || now[0].Pack != r.Pack.String() || now[0].Replicas != before[0].Replicas {
				t.Errorf("ApplyOrReplan returned %v, and changed %+v to %+v", err, before, now)
			}
		})
	}
}

func TestShipCreatesAnInstanceFromItsSpec(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	c := n.dial()
	spec := crdt.Spec{Name: "db", Replicas: 1, Phase: crdt.PhaseRunning, VCPU: 3, Region: "eu", Env: map[string]string{"A": "1", "B": "2"}}
	r := ShipRequest{Pack: putPack(t, c, "one"), Spec: &spec, Secrets: []Secret{{Name: "KEY", Value: []byte("x")}}, Settings: Settings{Env: Edits{Drop: []string{"B"}}}}
	id := shipNow(t, c, r)
	got := n.instances()[0]
	if got.Name != "db" || got.VCPU != 3 || got.Region != "eu" || got.Pack != r.Pack.String() || !maps.Equal(got.Env, map[string]string{"A": "1"}) ||
		len(n.state.View().Secrets(id)) != 1 || len(spec.Env) != 2 {
		t.Errorf("%+v became %+v", spec, got)
	}
	if _, err := c.PlanShip(t.Context(), r); !errors.Is(err, ErrNameTaken) {
		t.Errorf("a second ship of the spec: %v", err)
	}
}

func TestConcurrentShipsShareTheStoreAndTheConnection(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.status.Store(api.StatusSuccess)
	c := n.dial()
	pack := putPack(t, c, "one")
	var all sync.WaitGroup
	for k := range 6 {
		all.Go(func() {
			ctx, heard := listen(t)
			done, err := c.Ship(ctx, ShipRequest{Pack: pack, Name: fmt.Sprint("app", k)})
			if notes := strings.Join(heard.texts(progress.TypeNote), "\n"); err != nil || strings.Count(notes, "shipped: ") != 1 || !strings.Contains(notes, done.ID) {
				t.Errorf("%s: %v: %s", done.ID, err, notes)
			}
		})
	}
	all.Wait()
	if got := len(n.instances()); got != 6 || c.cfg.Store.open.Load() != nil {
		t.Errorf("%d instances; the store is open: %v", got, c.cfg.Store.open.Load() != nil)
	}
}

// An upgrade of form adds the record of the source to a pack whose files have not changed.
func TestRecordOfTheSourceAloneIsNoNewRelease(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	c := n.dial()
	old := putPack(t, c, "files")
	must(t, n.state.SetNode(t.Context(), crdt.Node{Holds: []string{old.String()}}))
	must(t, c.WithStore(t.Context(), func(s *store.Store) error {
		root, err := s.Pack(t.Context(), old)
		must(t, err)
		root.Source = &store.SourceRecord{Digest: make([]byte, 32)}
		next, err := s.PutPack(t.Context(), *root, ownerKey)
		must(t, err)
		got, err := c.ComparePacks(t.Context(), s, old.String(), next, root)
		if got != SamePack {
			t.Errorf("got %d, want SamePack", got)
		}
		return err
	}))
}
