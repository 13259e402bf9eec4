package ship_test

import (
	"crypto/ed25519"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/lifecycle"
	"github.com/formthefog/formation/cmd/internal/owner/app/secrets"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship/shiptest"
	"github.com/formthefog/formation/cmd/internal/owner/app/variables"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packs"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/keystore"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

func TestPlanSaysWhatApplyDoes(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	n.Join("a", clienttest.NodeKey)
	c := n.Dial()
	first, second := clienttest.PutPack(t, c, "one"), clienttest.PutPack(t, c, "two")
	for _, step := range []struct {
		name            string
		request         ship.Request
		isNew, replaces bool
		replicas        int
		notice          string
	}{
		{"a new instance", ship.Request{Pack: first}, true, false, 1, ""},
		{"a setting", ship.Request{Pack: first, Replicas: 3, SeparateData: true}, false, false, 3, ""},
		{"other files", ship.Request{Pack: second}, false, false, 3, ""},
		{"other files on an empty disk", ship.Request{Pack: first, NewDisk: true}, false, true, 3, "is replaced by an empty one"},
	} {
		before, downloads, sent := n.Instances(), n.Requests(stmt.KeyOf(clienttest.OwnerKey).String()+"/statements"), n.Requests("/fetch")
		p := shiptest.Plan(t, c, step.request)
		if p.IsNew() != step.isNew || p.ReplacesDisk != step.replaces || p.After.Replicas != step.replicas || p.After.Pack != step.request.Pack.String() ||
			(step.notice == "") != (len(p.Notices) == 0) || !strings.Contains(fmt.Sprint(p.Notices), step.notice) {
			t.Errorf("%s: the plan is %+v", step.name, p)
		}
		if !reflect.DeepEqual(n.Instances(), before) || n.Requests("/fetch") != sent {
			t.Fatalf("%s: planning changed the swarm", step.name)
		}
		done, err := ship.Apply(t.Context(), c, p)
		must(t, err)
		got := n.Instances()[0]
		if got.ID != done.ID || got.Pack != p.After.Pack || got.Replicas != p.After.Replicas || got.Disk != p.After.Disk ||
			!step.isNew && (got.Disk != before[0].Disk) != step.replaces {
			t.Errorf("%s: planned %+v, got %+v", step.name, p.After, got)
		}
		if more := n.Requests(stmt.KeyOf(clienttest.OwnerKey).String()+"/statements") - downloads; more != 1 {
			t.Errorf("%s: %d downloads of the owner's statements", step.name, more)
		}
		n.RunReplica(done.ID)
	}
}

// form up plans all services first. An owner may have only so many pages of its list of instances.
func TestPlansFromOneStateLeaveNoSurplusPages(t *testing.T) {
	testtier.NeedSlow(t)
	t.Parallel()
	const allPages = 64
	c := clienttest.NewNode(t).Dial()
	pack := clienttest.PutPack(t, c, "one")
	var plans []*ship.Plan
	for n := range allPages + 8 {
		plans = append(plans, shiptest.Plan(t, c, ship.Request{Pack: pack, Name: fmt.Sprint("app", n)}))
	}
	for _, p := range plans {
		_, err := ship.Apply(t.Context(), c, p)
		must(t, err)
	}
	state, err := c.API().OwnerState(t.Context(), stmt.KeyOf(clienttest.OwnerKey))
	must(t, err)
	pages := 0
	for _, raw := range state.Statements {
		st, err := stmt.Peek(raw, clienttest.Network)
		must(t, err)
		if st.Kind == stmt.KindOwner {
			pages++
		}
	}
	if pages == 0 || pages > allPages {
		t.Errorf("the node keeps %d pages, want at most %d", pages, allPages)
	}
}

func TestApplyRefusesAStalePlan(t *testing.T) {
	t.Parallel()
	password := func(value string) []edit.Secret {
		return []edit.Secret{{Name: "PASSWORD", Value: []byte(value), Env: true}}
	}
	for name, meanwhile := range map[string]func(t *testing.T, c *client.Client, i api.Instance){
		"created": nil,
		"scaled":  func(t *testing.T, c *client.Client, i api.Instance) { must(t, lifecycle.Scale(t.Context(), c, i, 5)) },
		"a secret was set": func(t *testing.T, c *client.Client, i api.Instance) {
			_, err := secrets.Set(t.Context(), c, i, "PASSWORD", []byte("theirs"), nil)
			must(t, err)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := clienttest.NewNode(t)
			c := n.Dial()
			old, r := ship.Request{Pack: clienttest.PutPack(t, c, "one"), Secrets: password("old")}, ship.Request{Pack: clienttest.PutPack(t, c, "two")}
			if name != "scaled" {
				r.Secrets = password("old")
			}
			p := shiptest.Plan(t, c, r)
			id := shiptest.Apply(t, c, old)
			if meanwhile != nil {
				p = shiptest.Plan(t, c, r)
				meanwhile(t, c, api.Instance{ID: id, Owner: stmt.KeyOf(clienttest.OwnerKey)})
			}
			before := n.Instances()
			if _, err := ship.Apply(t.Context(), c, p); !errors.Is(err, edit.ErrStalePlan) || !reflect.DeepEqual(n.Instances(), before) {
				t.Fatalf("Apply returned %v, and changed %+v to %+v", err, before, n.Instances())
			}
			done, err := ship.ApplyOrReplan(t.Context(), c, p)
			if now := n.Instances(); err != nil || len(now) != 1 || done.ID != id || now[0].Pack != r.Pack.String() || now[0].Replicas != before[0].Replicas {
				t.Errorf("ApplyOrReplan returned %v, and changed %+v to %+v", err, before, now)
			}
		})
	}
}

func TestShipCreatesAnInstanceFromItsSpec(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	c := n.Dial()
	spec := appspec.Spec{Name: "db", Replicas: 1, Region: "eu", Phase: appspec.PhaseRunning, VCPU: 3, Env: map[string]string{"A": "1", "B": "2"}}
	r := ship.Request{Pack: clienttest.PutPack(t, c, "one"), Intent: ship.ForRestore(&spec), Secrets: []edit.Secret{{Name: "KEY", Value: []byte("x")}}, Env: client.Edits{Drop: []string{"B"}}}
	id := shiptest.Apply(t, c, r)
	got := variables.Reveal(c, n.Instances()[0])
	if got.Name != "db" || got.VCPU != 3 || got.Region != "eu" || got.Pack != r.Pack.String() || !maps.Equal(got.Env, map[string]string{"A": "1"}) ||
		len(n.State.View().Secrets(id)) != 1 || len(spec.Env) != 2 {
		t.Errorf("%+v became %+v", spec, got)
	}
	if _, err := ship.NewPlan(t.Context(), c, r); !errors.Is(err, edit.ErrNameTaken) {
		t.Errorf("a second ship of the spec: %v", err)
	}
}

// An upgrade of form adds the record of the source to a pack whose files have not changed.
func TestRecordOfTheSourceAloneIsNoNewRelease(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	c := n.Dial()
	old := clienttest.PutPack(t, c, "files")
	must(t, n.State.SetNode(t.Context(), crdt.Node{Holds: []string{old.String()}}))
	must(t, c.WithStore(t.Context(), func(s *store.Store) error {
		root, err := s.Pack(t.Context(), old)
		must(t, err)
		root.Source = &rootnode.SourceRecord{Digest: make([]byte, 32)}
		next, err := s.PutPack(t.Context(), *root, clienttest.OwnerKey)
		must(t, err)
		got, err := packs.Compare(t.Context(), c, s, old.String(), next, root)
		if got != packs.SamePack {
			t.Errorf("got %d, want SamePack", got)
		}
		return err
	}))
}

func TestAShipCannotTakeTheNameOfAServiceInASharedVM(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	c := n.Dial()
	must(t, edit.Spec(t.Context(), c, n.AddInstance("shop-side"), func(s *appspec.Spec) {
		s.Env = map[string]string{names.ServicesVariable: names.FormatServices("side", []string{"side", "web"})}
	}))
	pack := clienttest.PutPack(t, c, "other files")
	for _, name := range []string{"shop-web", "shop-side"} {
		if _, err := ship.NewPlan(t.Context(), c, ship.Request{Name: name, Pack: pack}); err == nil || !strings.Contains(err.Error(), "shares its VM") {
			t.Errorf("%s: got %v", name, err)
		}
	}
	_, err := ship.NewPlan(t.Context(), c, ship.Request{Name: "shop-api", Pack: pack})
	must(t, err)
}

func TestDelegateKeepsTheOwnersSSHKeys(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	owner := n.Dial()
	first, second := clienttest.PutPack(t, owner, "one"), clienttest.PutPack(t, owner, "two")
	i, err := owner.API().Instance(t.Context(), shiptest.Apply(t, owner, ship.Request{Pack: first}))
	must(t, err)
	must(t, admin.Delegate(t.Context(), owner, i, stmt.KeyOf(clienttest.Key(7)), true))
	cfg := owner.Config()
	cfg.Key, cfg.ActsFor = func() (ed25519.PrivateKey, error) { return clienttest.Key(7), nil }, i.Owner
	ci, err := client.Dial(t.Context(), cfg)
	must(t, err)
	defer func() { must(t, ci.Close()) }()

	shiptest.Apply(t, ci, ship.Request{Pack: second})
	if s := n.Instances()[0]; s.Pack != second.String() || len(s.SSHKeys) != 1 || !slices.Equal(s.SSHKeys, i.Spec.SSHKeys) {
		t.Errorf("after the delegate's ship, %s has the keys %q, want %q", s.Pack, s.SSHKeys, i.Spec.SSHKeys)
	}
	more, err := keystore.AuthorizedKey(clienttest.Key(8))
	must(t, err)
	must(t, ship.Update(t.Context(), ci, i, ship.Settings{SSHKeys: []string{more}}))
	if got := n.Instances()[0].SSHKeys; len(got) != 2 || !slices.Contains(got, more) || !slices.Contains(got, i.Spec.SSHKeys[0]) {
		t.Errorf("after the delegate added a key: %q", got)
	}
}
