package crdt

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// keep adds the statements of an Author's call to the world.
func (w *world) keep(raws [][]byte, err error) {
	if err != nil {
		w.t.Fatalf("sign: %v", err)
	}
	w.raws = append(w.raws, raws...)
}

func (w *world) createSpec(a *Author, s appspec.Spec) string {
	id, raws, err := a.Create(s)
	w.keep(raws, err)
	return id
}

// merged returns a state with all statements of the world.
func (w *world) merged() *State {
	s := w.state()
	for _, raw := range w.raws {
		if _, err := s.Apply(raw, time.Time{}); err != nil && !Transient(err) {
			w.t.Fatalf("apply: %v", err)
		}
	}
	return s
}

func TestScopesHaveOneSpelling(t *testing.T) {
	for _, tt := range []struct {
		words []string
		want  Scopes // "": refused
	}{
		{[]string{"shell:db", "read", "deploy:web, read"}, "deploy:web,read,shell:db"},
		{[]string{"read", "all"}, "all"},
		{nil, ""}, {[]string{""}, ""}, {[]string{"deploy"}, ""}, {[]string{"deploy:"}, ""}, {[]string{"shell:A B"}, ""}, {[]string{"read:web"}, ""}, {[]string{"all", "root"}, ""},
	} {
		if got, err := NewScopes(tt.words...); got != tt.want || errors.Is(err, stmt.ErrInvalid) != (tt.want == "") {
			t.Errorf("%q: %q, %v", tt.words, got, err)
		}
	}
}

// A stored copy of an entry may have only these fields, and no entry with node acts for its owner.
func TestAScopedKeyWithoutItsScopesIsNoDevice(t *testing.T) {
	w := newWorld(t)
	a := w.author("olga", nil)
	w.keep(a.SetDevice(Device{Key: pub("ci"), MeshKey: pub("mesh")}))
	scoped := Device{Key: pub("ci"), Name: "ci", MeshKey: pub("mesh"), May: "shell:web"}
	w.keep(a.SetDevice(scoped))
	st, err := stmt.Peek(w.raws[1], w.net)
	if err != nil {
		t.Fatal(err)
	}
	var released struct {
		Devices []struct {
			Number uint64   `cbor:"n"`
			Mesh   stmt.Key `cbor:"mesh"`
			Node   bool     `cbor:"node"`
		} `cbor:"devices"`
	}
	if err := stmt.Unmarshal(st.Body, &released); err != nil {
		t.Fatal(err)
	}
	if d := released.Devices[0]; !d.Node || !d.Mesh.IsZero() || d.Number != 1 {
		t.Errorf("without its scopes, the entry is %+v", d)
	}
	// A stored page may repeat the entry without its scopes.
	w.must(a.signOwner(ownerBody{Devices: []deviceBody{{Key: pub("ci"), Number: 1, Name: "ci", Node: true}}}))
	w.admit("olga", stmt.RoleOwner)
	if got, _ := w.merged().View().Device(pub("olga"), pub("ci")); got != scoped {
		t.Errorf("this version reads %+v", got)
	}
}

func TestScopesDecideWhichInstancesAKeyMayChange(t *testing.T) {
	w := newWorld(t)
	w.admit("olga", stmt.RoleOwner)
	a := w.author("olga", nil)
	ids := map[string]string{"web": w.createSpec(a, appspec.Spec{Name: "web"}), "db": w.createSpec(a, appspec.Spec{Name: "db"})}
	changeable := func() (names []string) {
		for _, name := range []string{"db", "later", "web"} {
			if _, err := w.delegate("ci", "olga", w.raws).Set(ids[name], func(s *appspec.Spec) { s.Restart++ }); err == nil {
				names = append(names, name)
			}
		}
		return names
	}
	for _, step := range []struct {
		may  Scopes
		want []string
	}{{"deploy:web", []string{"web"}}, {"deploy:db,shell:web", []string{"db"}}, {"read", nil}, {"all", []string{"db", "web"}}} {
		w.keep(a.SetDevice(Device{Key: pub("ci"), May: step.may}))
		if got := changeable(); !slices.Equal(got, step.want) {
			t.Errorf("a key that may %s changes %v", step.may, got)
		}
	}
	ids["later"] = w.createSpec(a, appspec.Spec{Name: "later"})
	if got := changeable(); len(got) != 3 {
		t.Errorf("after another instance was created, it changes %v", got)
	}
	if _, err := w.delegate("ci", "olga", w.raws).Set(ids["web"], func(s *appspec.Spec) { s.Operators = []stmt.Key{pub("n1")} }); !errors.Is(err, ErrNotOwner) {
		t.Errorf("it names a host: %v", err)
	}
	// Without the label, the root key could add hosts.
	ids["named"] = w.createSpec(a, appspec.Spec{
		Name: "named", Operators: []stmt.Key{pub("n1")},
		Labels: map[string]string{appspec.HostsLabel: appspec.HostsNamed},
	})
	if _, err := w.delegate("ci", "olga", w.raws).Set(ids["named"], func(s *appspec.Spec) { s.Labels = nil }); !errors.Is(err, ErrNotOwner) {
		t.Errorf("it removes the label of the hosts: %v", err)
	}
}

func TestNoScopeCanKeepTheOwnerFromCreatingAnInstance(t *testing.T) {
	w := newWorld(t)
	a := w.author("olga", nil)
	for i := range MaxDelegates {
		w.keep(a.SetDevice(Device{Key: pub(fmt.Sprint("ci", i)), May: []Scopes{"all", "deploy:web"}[i%2]}))
	}
	if _, err := a.SetDevice(Device{Key: pub("one more"), May: "all"}); !errors.Is(err, stmt.ErrInvalid) {
		t.Errorf("a ninth key that may deploy web: %v", err)
	}
	w.createSpec(a, appspec.Spec{Name: "web"})
}
