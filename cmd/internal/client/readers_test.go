package client

import (
	"testing"

	"github.com/formthefog/formation/crdt"
)

func TestAKeyWithAllScopesIsNotDescribedAsTheOwner(t *testing.T) {
	got := keyReaders([]crdt.Device{{May: crdt.ScopeAll}}, crdt.Spec{Name: "web"})
	if len(got) != 1 || !got[0].Secrets || got[0].Why != "may deploy it, run commands in it, and read its volumes" {
		t.Errorf("the readers are %+v", got)
	}
}
