package backup

import (
	"errors"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// Confidential describes the instance whose encrypted disks a backup has. The owner derives their key from its ID.
type Confidential struct {
	Instance  string `json:"instance"`
	Simulated bool   `json:"simulated,omitempty"` // it was UNPROTECTED; only for people to read

	signed signedSource
}

// signedSource has the owner's statements about the instance: its spec and, if the backup has them, its secrets.
type signedSource struct {
	Network    stmt.NetworkID `json:"network"`
	Statements [][]byte       `json:"statements"`
	// Generation tells a release from its fallback if both have the same pack.
	Generation uint64 `json:"generation,omitempty"`
}

// SetConfidential marks a backup as that of a confidential instance. statements are from crdt.State.GrantStatements.
func (m *Manifest) SetConfidential(s appspec.Spec, network stmt.NetworkID, statements [][]byte) {
	m.Confidential = &Confidential{s.ID, s.Grant != nil && s.Grant.Simulated, signedSource{network, statements, s.Generation}}
}

// SignedSpec returns the release and the secrets of a confidential backup, as its owner has signed them. Anybody may
// have written the rest of the manifest.
func (m Manifest) SignedSpec(owner stmt.Key) (appspec.Spec, []crdt.Secret, error) {
	state := crdt.NewState(m.Confidential.signed.Network, stmt.Key{}, crdt.NewModel())
	for _, raw := range m.Confidential.signed.Statements {
		_, _ = state.Apply(raw, time.Time{}) // those about members do not count without the root key
	}
	view := state.View()
	spec, exists := view.Instance(m.Confidential.Instance)
	if previous, has := spec.Previous(); has && (spec.Pack != m.Pack || previous.Pack == m.Pack && previous.Generation == m.Confidential.signed.Generation) {
		spec = previous
	}
	switch {
	case !exists || spec.Owner != owner || spec.Grant == nil:
		return appspec.Spec{}, nil, errors.New("it lacks the owner's signed spec of that instance")
	case spec.Pack != m.Pack:
		return appspec.Spec{}, nil, errors.New("the owner has not granted its pack to that instance")
	case m.Slot < 0 || m.Slot >= appspec.MaxReplicas:
		return appspec.Spec{}, nil, errors.New("it names no valid replica")
	}
	secrets, _ := view.ReleaseSecrets(&spec)
	return spec, secrets, nil
}
