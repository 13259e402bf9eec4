package reconcile

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/seal"
)

func TestBackupsSecretReachesNodesButNoGuest(t *testing.T) {
	t.Parallel()
	o, host, standby, _ := soleReplica(t, frameOf(t, hunter))
	old := frameOf(t, "old credentials")
	for _, frame := range []seal.Frame{old, frameOf(t, "credentials")} {
		o.secret(host, appspec.BackupsSecret, frame, host.key)
		within(t, 20*time.Second, "the standby gets the secret", func() error {
			if got := string(standby.vault.BackupsSecret(o.id)); got != string(frame.Value()) {
				return fmt.Errorf("it has %q", got)
			}
			return nil
		})
	}
	// A delegate can write a fallback that names any secret, and any earlier value.
	sum := old.Sum()
	standby.vault.mu.Lock()
	_, isKept := standby.vault.former[o.id].bySum[sum]
	standby.vault.mu.Unlock()
	if got := standby.vault.SecretsOfRelease(o.id, false); isKept || len(got) != 1 || got[0].Name != "DB" {
		t.Errorf("guests would get %d secrets; the earlier credentials are kept: %v", len(got), isKept)
	}
	if view := host.state.View(); !mayReceive(view, standby.key, appspec.BackupsSecret) || mayReceive(view, o.a.Owner(), appspec.BackupsSecret) {
		t.Error("the secret must go only to nodes that make backups")
	}

	// Nobody can read this value, and the app must still come back.
	o.secret(host, appspec.BackupsSecret, frameOf(t, "unreadable"))
	within(t, 20*time.Second, "the standby learns of the new value", func() error {
		if standby.vault.BackupsSecret(o.id) != nil {
			return errors.New("it has the old one")
		}
		return nil
	})
	host.kill()
	within(t, 30*time.Second, "the replica runs on another node", func() error {
		_, err := o.ready(standby, 1)
		return err
	})
}
