package reconcile

import (
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guestwire"
)

// crdt.BackupsSecret travels like every secret, but no guest receives it, and no replica waits for it.

func isForGuest(s crdt.Secret) bool { return s.Name != appspec.BackupsSecret }

func hasGuestSecrets(list []crdt.Secret) bool { return slices.ContainsFunc(list, isForGuest) }

// mayReceive is false for a node that does not promise, by its label, to keep the secret from its guests.
func mayReceive(view *crdt.View, node stmt.Key, secret string) bool {
	n, _ := view.Node(node)
	return secret != appspec.BackupsSecret || n.Labels[nodelabel.Backups] == nodelabel.BackupsMade
}

// BackupsSecret returns the current value of an instance's crdt.BackupsSecret, or nil if this node lacks it.
func (v *SecretStore) BackupsSecret(id string) []byte {
	return v.CurrentValue(id, appspec.BackupsSecret)
}

// CurrentValue returns the value that the owner has signed last for a secret, or nil if this node lacks it.
func (v *SecretStore) CurrentValue(id, name string) []byte {
	if f, ok := v.currentValue(id, name); ok {
		return f.Value()
	}
	return nil
}

// SecretsOfRelease returns the secrets that the guests of an instance's release get, or with previous
// those of its fallback. It returns nil if this node lacks any.
func (v *SecretStore) SecretsOfRelease(id string, previous bool) (out []guestwire.Secret) {
	if spec, _ := v.cfg.View().Instance(id); spec.IsConfidential() {
		return nil
	}
	if previous {
		out, _ = v.formerSecrets(id)
	} else {
		out, _ = v.Secrets(id)
	}
	return out
}
