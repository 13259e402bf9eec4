package shiptest

import (
	"testing"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/owner/client/clienttest"
	"github.com/formthefog/formation/internal/owner/edit"
	"github.com/formthefog/formation/internal/owner/ship"
	"github.com/formthefog/formation/internal/protocol/api"
)

func (r *Releases) BecomeReady() { r.Claim(r.Spec(), crdt.ReleaseState{}) }

// Releases is an instance whose first release has been ready.
type Releases struct {
	*clienttest.Node
	Client *client.Client
	First  crdt.Spec
}

func NewReleases(t *testing.T) *Releases {
	t.Parallel()
	n := clienttest.NewNode(t)
	r := &Releases{Node: n, Client: n.Dial()}
	r.Ship("one", ship.Request{Secrets: Password("old")})
	r.First = r.Spec()
	r.Claim(r.First, crdt.ReleaseState{})
	return r
}

func Password(value string) []edit.Secret {
	return []edit.Secret{{Name: "PASSWORD", Value: []byte(value), Env: true}}
}

func (r *Releases) Spec() crdt.Spec { return r.Instances()[0] }

func (r *Releases) Instance() api.Instance {
	i, err := r.Client.API().Instance(r.T.Context(), r.Spec().ID)
	must(r.T, err)
	return i
}

func (r *Releases) Ship(files string, request ship.Request) {
	request.Pack, request.Name = clienttest.PutPack(r.T, r.Client, files), "web"
	Apply(r.T, r.Client, request)
}

func (r *Releases) Claim(runs crdt.Spec, state crdt.ReleaseState) {
	must(r.T, r.State.SetClaims(r.T.Context(), []crdt.Claim{{Instance: runs.ID, Generation: 1, Phase: crdt.ClaimRunning, Ready: true,
		Pack: runs.Pack, SpecGeneration: runs.Generation, Release: state}}))
}

// ShipBroken ships a release with another password, which the node undoes.
func (r *Releases) ShipBroken() crdt.Spec {
	r.Ship("broken", ship.Request{Secrets: Password("wrong")})
	r.Claim(r.First, crdt.ReleaseState{Trial: r.Spec().Fallback.From, Undone: "it exits"})
	return r.Spec()
}

func (r *Releases) PasswordOf(instance string) string {
	opened, err := edit.OpenSecrets(r.Client, r.State.View().Secrets(instance))
	if must(r.T, err); len(opened) != 1 {
		r.T.Fatalf("%d secrets, want one", len(opened))
	}
	return string(opened[0].Value)
}
