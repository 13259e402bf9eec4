package crdt

import (
	"encoding/base64"
	"errors"
	"slices"
	"testing"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/instancekey"
	"github.com/formthefog/formation/crdt/stmt"
)

// confidentialWorld has a confidential instance of olga, with the delegate ci. It names the auditor as its host.
func confidentialWorld(t *testing.T) (w *world, olga *Author, id string) {
	w = newWorld(t)
	for name, role := range map[string]stmt.Role{"olga": stmt.RoleOwner, "auditor": stmt.RoleOwner, "n1": stmt.RoleNode, "n2": stmt.RoleNode} {
		w.admit(name, role)
	}
	w.vouch("auditor", appspec.Vouch{Node: pub("n1"), Seq: 1})
	olga = w.author("olga", nil)
	id = w.createSpec(olga, appspec.Spec{
		Name: "db", Replicas: 2, Operators: []stmt.Key{pub("auditor")}, Delegates: []stmt.Key{pub("ci")},
		Grant: &appspec.Grant{Key: pub("the key of a copied spec"), Time: 1},
	})
	return w, olga, id
}

func TestAGrantNamesTheKeyOfItsOwnInstance(t *testing.T) {
	w, _, id := confidentialWorld(t)
	spec, _ := w.merged().View().Instance(id)
	if spec.Grant.Key != instancekey.Derive(keyOf("olga"), id).Public() || len(spec.Unknown)+len(spec.Critical) > 0 {
		t.Errorf("got %+v", spec)
	}
}

func TestOnlyTheOwnerChangesAGrantAndNobodyRemovesIt(t *testing.T) {
	w, olga, id := confidentialWorld(t)
	plain := w.createSpec(olga, appspec.Spec{Name: "web"})
	rewind := func(s *appspec.Spec) { s.Grant = s.Grant.WithSlot(appspec.SlotGrant{Slot: 1, Rewinds: 1}) }
	if _, err := w.delegate("ci", "olga", w.raws).Set(id, rewind); err == nil {
		t.Error("a delegate has changed the grant")
	}
	for name, x := range map[string]struct {
		id     string
		change func(*appspec.Spec)
	}{
		"removed":     {id, func(s *appspec.Spec) { s.Grant = nil }},
		"another key": {id, func(s *appspec.Spec) { s.Grant = &appspec.Grant{Key: pub("n1")} }},
		"simulation":  {id, func(s *appspec.Spec) { s.Grant = new(*s.Grant); s.Grant.Simulated = !s.Grant.Simulated }},
		"added later": {plain, func(s *appspec.Spec) { s.Grant = &appspec.Grant{Key: pub("n1")} }},
	} {
		if _, err := olga.Set(x.id, x.change); !errors.Is(err, stmt.ErrInvalid) {
			t.Errorf("%s: %v", name, err)
		}
	}
	if _, err := olga.Set(id, rewind); err != nil {
		t.Fatal(err)
	}
	if spec, _ := olga.state.View().Instance(id); spec.Grant.Slot(1).Rewinds != 1 || spec.Grant.Slot(0).Rewinds != 0 {
		t.Errorf("after the owner's change: %v", spec.Grant)
	}
}

func TestAGrantOfANewerVersionKeepsNodesAway(t *testing.T) {
	newer, err := stmt.Marshal(map[string]any{"key": pub("k"), "time": 1, "condition": true})
	if err != nil {
		t.Fatal(err)
	}
	var spec appspec.Spec
	spec.SetValues([]appspec.Op{{Key: "critical", Value: stmt.AppendText(stmt.AppendArray(nil, 1), "confidential")}, {Key: "confidential", Value: newer}})
	if spec.Grant != nil || !spec.IsConfidential() || !slices.Equal(spec.Critical, []string{"confidential"}) {
		t.Errorf("got %+v", spec)
	}
}

func TestNoSecretOfAConfidentialInstanceIsEncryptedToANode(t *testing.T) {
	_, olga, id := confidentialWorld(t)
	key := instancekey.Derive(keyOf("olga"), id).Public()
	for _, x := range []struct {
		name string
		to   []stmt.Key
		ok   bool
	}{
		{"A", []stmt.Key{key}, true}, {"B", []stmt.Key{pub("n1")}, false}, {"C", []stmt.Key{key, pub("n1")}, false}, {"D", nil, false},
		{appspec.BackupsSecret, []stmt.Key{pub("n1")}, true},
	} {
		if _, err := olga.SetSecret(id, Secret{Name: x.name, Box: []byte("box"), Sum: [32]byte{1}, To: x.to}); (err == nil) != x.ok {
			t.Errorf("%s: %v", x.name, err)
		}
	}
}

func TestAHostCannotSwapTheMeshKeyOfAConfidentialGuest(t *testing.T) {
	for name, x := range map[string]struct {
		slot         int
		signed, want string
	}{"honest": {0, "guest's", "guest's"}, "another key": {0, "other", ""}, "another slot": {1, "guest's", ""}} {
		w, _, id := confidentialWorld(t)
		proof := base64.RawStdEncoding.EncodeToString(instancekey.Derive(keyOf("olga"), id).ProveMeshKey(x.slot, x.signed))
		w.claim("n1", 1, 1, Claim{Instance: id, Owner: pub("olga"), MeshKey: "guest's", MeshKeyProof: proof, Release: ReleaseState{NextKey: "host's"}}, false)
		if c := w.merged().View().Claims(id)[0]; c.MeshKey != x.want || c.Release.NextKey != "" {
			t.Errorf("%s: the view has the keys %q and %q", name, c.MeshKey, c.Release.NextKey)
		}
	}
}

func TestGrantStatementsProveHostsAndSecrets(t *testing.T) {
	w, olga, id := confidentialWorld(t)
	raws, err := olga.SetSecret(id, Secret{Name: "A", Box: []byte("box"), Sum: [32]byte{1}, To: []stmt.Key{instancekey.Derive(keyOf("olga"), id).Public()}})
	if err != nil {
		t.Fatal(err)
	}
	w.raws = append(w.raws, raws...)
	doc, _ := appspec.ParseDocID(id)
	guest := &world{t: t, net: w.net, root: w.root, most: defaultLimits, raws: w.merged().GrantStatements(doc, []stmt.Key{pub("n1"), pub("n2")})}
	v := guest.merged().View()
	if spec, _ := v.Instance(id); !v.MayRun(&spec, pub("n1")) || v.MayRun(&spec, pub("n2")) || len(v.Secrets(id)) != 1 {
		t.Errorf("the guest learns %+v, with %d secrets", spec, len(v.Secrets(id)))
	}
}
