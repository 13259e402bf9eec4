package shiptest

import (
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
)

// BecomeReady makes the latest release ready.
func (r *Releases) BecomeReady() { r.Claim(r.Spec(), crdt.ReleaseState{}) }

// Releases is an instance whose first release has been ready.
type Releases struct {
	*clienttest.Node
	Client *client.Client
	First  appspec.Spec
}

// NewReleases ships the first release, with the password "old". It also makes the test parallel.
func NewReleases(t *testing.T) *Releases {
	t.Parallel()
	n := clienttest.NewNode(t)
	r := &Releases{Node: n, Client: n.Dial()}
	r.Ship("one", ship.Request{Secrets: Password("old")})
	r.First = r.Spec()
	r.Claim(r.First, crdt.ReleaseState{})
	return r
}

// Password returns the secret variable PASSWORD.
func Password(value string) []edit.Secret {
	return []edit.Secret{{Name: "PASSWORD", Value: []byte(value), Env: true}}
}

// Spec returns the instance's current spec.
func (r *Releases) Spec() appspec.Spec { return r.Instances()[0] }

// Instance reads the instance through the API.
func (r *Releases) Instance() api.Instance {
	return r.Node.Instance(r.Client, r.Spec().ID)
}

// Ship signs a release with these files.
func (r *Releases) Ship(files string, request ship.Request) {
	request.Pack, request.Name = clienttest.PutPack(r.T, r.Client, files), "web"
	Apply(r.T, r.Client, request)
}

// Claim makes the node report a ready replica of a spec.
func (r *Releases) Claim(runs appspec.Spec, state crdt.ReleaseState) {
	must(r.T, r.State.SetClaims(r.T.Context(), []crdt.Claim{{Instance: runs.ID, Generation: 1, Phase: crdt.ClaimRunning, Ready: true,
		Pack: runs.Pack, SpecGeneration: runs.Generation, Release: state}}))
}

// ShipBroken ships a release with another password, which the node undoes.
func (r *Releases) ShipBroken() appspec.Spec {
	r.Ship("broken", ship.Request{Secrets: Password("wrong")})
	r.Claim(r.First, crdt.ReleaseState{Trial: r.Spec().Fallback.From, Undone: "it exits"})
	return r.Spec()
}

// PasswordOf decrypts an instance's PASSWORD.
func (r *Releases) PasswordOf(instance string) string {
	opened, err := edit.OpenSecrets(r.Client, r.State.View().Secrets(instance))
	must(r.T, err)
	if len(opened) != 1 {
		r.T.Fatalf("%d secrets, want one", len(opened))
	}
	return string(opened[0].Value)
}
