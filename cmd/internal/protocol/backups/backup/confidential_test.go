package backup

import (
	"testing"

	"github.com/formthefog/formation/fogvm/confidential/custody/custodytest"
	"github.com/formthefog/formation/store/run"
)

func TestAForgedManifestCannotNameAnotherPackOrOwner(t *testing.T) {
	w := custodytest.New(t, run.ConfidentialOn)
	w.SetSecret("PASSWORD", "x", false)
	m := Describe(w.Spec(), 0)
	m.SetConfidential(w.Spec(), w.Network.ID(), w.News().Statements)
	text, err := m.Encode()
	w.Must(err)
	m, err = DecodeManifest(text)
	w.Must(err)
	if spec, secrets, err := m.SignedSpec(custodytest.Key("owner")); err != nil || spec.ID != w.Instance || len(secrets) != 1 {
		t.Fatalf("instance %s, %d secrets, %v", spec.ID, len(secrets), err)
	}
	if _, _, err := m.SignedSpec(custodytest.Key("stranger")); err == nil {
		t.Error("it counts for another owner")
	}
	m.Pack = w.NewPack("evil", "runtime", run.ConfidentialOn)
	if _, _, err := m.SignedSpec(custodytest.Key("owner")); err == nil {
		t.Error("it counts with another pack")
	}
}
