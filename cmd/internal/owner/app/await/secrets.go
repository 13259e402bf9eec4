package await

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"sync"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/guests"
	"github.com/formthefog/formation/cmd/internal/owner/app/keyholder"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/lists"
)

// Secret waits until every replica on a live node has a secret's new value in its file. The
// state does not show that, so each guest compares the file with the value.
func Secret(ctx context.Context, c *client.Client, id, name string, value []byte) error {
	return awaitSecret(ctx, c, id, name, value, false)
}

// secretLimit is ample time for a guest that is ready to get a secret.
const secretLimit = 2 * time.Minute

// SecretInUse is Secret for the replicas that serve now. The others get the value when they start or wake, and
// the app may need further secrets before that.
func SecretInUse(ctx context.Context, c *client.Client, id, name string, value []byte) error {
	ctx, cancel := context.WithTimeout(ctx, secretLimit)
	defer cancel()
	err := awaitSecret(ctx, c, id, name, value, true)
	if client.ExitCode(err) == api.ExitNotAllowed {
		progress.Note(ctx, client.KindSecrets, "the replicas get %s within seconds; this key may not ask them whether they have it", name)
		return nil
	}
	return err
}

func awaitSecret(ctx context.Context, c *client.Client, id, name string, value []byte, onlyServing bool) error {
	if c.KnownGrant(id) != nil && client.ExitCode(c.RefuseLocked(ctx, id)) == api.ExitNotAllowed {
		progress.Warn(ctx, client.KindSecrets, "a locked guest gets %s within seconds, but cannot confirm it, so form does not wait", name)
		return nil
	}
	step := progress.Start(ctx, client.KindSecrets, "waiting until the replicas have "+name)
	defer step.Done()
	type place struct {
		node stmt.Key
		slot int
	}
	has := map[place]bool{}
	var missing error
	i, err := Until(ctx, c, id, func(w *client.Waiting, i api.Instance) (bool, error) {
		if onlyServing {
			if i.Replicas = lists.Filter(i.Replicas, func(r api.Replica) bool { return r.Ready && !r.Asleep && r.Live != "dead" }); len(i.Replicas) == 0 {
				return true, nil
			}
		}
		if err := ResyncSecrets(ctx, c, i); err != nil {
			return false, err
		}
		var problem error
		if i.Desired.Phase == string(appspec.PhaseStopped) || i.Desired.Replicas == 0 {
			progress.Warn(ctx, client.KindSecrets, "%s is stopped, so there is nothing to wait for", i.Name)
			return true, nil
		}
		holders := slices.DeleteFunc(slices.Clone(i.Replicas), func(r api.Replica) bool {
			return r.Live == "dead" || r.Phase == string(crdt.ClaimFailed) || r.Phase == string(crdt.ClaimStopped)
		})
		if len(holders) == 0 {
			problem = fmt.Errorf("no node runs %s", i.Name)
		}
		for _, r := range holders {
			if has[place{r.Node, r.Slot}] {
				continue
			}
			code, err := compareSecret(ctx, c, i, r, name, value)
			switch has[place{r.Node, r.Slot}] = err == nil && code == 0; {
			case client.ExitCode(err) == api.ExitNotAllowed || ctx.Err() != nil:
				return false, errors.Join(err, ctx.Err())
			case err != nil:
				problem = fmt.Errorf("%s/%d cannot be asked: %v", i.Name, r.Slot, err)
			case code != 0:
				problem = fmt.Errorf("%s/%d does not have the new value yet", i.Name, r.Slot)
			}
		}
		missing = problem
		if problem == nil {
			return true, nil
		}
		w.Passed(time.Now(), secretRetry)
		if w.HasFailed(i) {
			return false, usererr.Errorf(api.ExitFailed, "%v: %s", problem, c.StatusText(i)).Hint("to see why: {form explain %s}", i.Name)
		}
		step.Title(problem.Error())
		return false, nil
	})
	if err != nil && missing != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return usererr.Errorf(api.ExitTimeout, "timed out: %v", missing).Hint("to check each replica: {form inspect %s}", i.Name)
	}
	return err
}

// secretRetry is the time between two checks of a guest's secret.
const secretRetry = 500 * time.Millisecond

// compareSecret returns the exit code of cmp. A paused guest does not answer, so it gives up early.
func compareSecret(ctx context.Context, c *client.Client, i api.Instance, r api.Replica, name string, value []byte) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	stdio := guestwire.ExecIO{Stdin: bytes.NewReader(value), Stdout: io.Discard, Stderr: io.Discard}
	return guests.RunMaintenance(ctx, c, i, r, []string{"/usr/bin/cmp", "-s", "-", path.Join(guestwire.SecretsDir, name)}, stdio)
}

// ResyncSecrets re-encrypts an instance's secrets, and sends the keys of its variables, if a replica waits for them.
// It fails if a confidential replica cannot start without its owner.
func ResyncSecrets(ctx context.Context, c *client.Client, i api.Instance) error {
	if !i.HasCode(codes.AwaitsSecrets) {
		client.State[secretWaits](c).Delete(i.ID)
		return keyholder.CheckReplicas(c, i)
	}
	if limited, err := c.HasLimitedKey(); err != nil {
		return err
	} else if limited {
		return limitWaitForSecrets(c, i)
	}
	p, err := edit.NewSecretWriter(ctx, c, i)
	if err != nil {
		return err
	}
	n, err := p.Reencrypt(ctx, "")
	if err != nil {
		return errors.Join(errors.New("encrypt its secrets for the nodes that run it now"), err)
	}
	if _, err := p.SupplyVariables(ctx); err != nil && ctx.Err() == nil {
		c.Logger().Debug("the nodes must get the variables from each other", "instance", i.ID, "err", err) // the wait goes on, and tells its reason
	}
	if n > 0 {
		progress.Note(ctx, client.KindSecrets, "re-encrypted %s of %s for %s", phrase.Count(n, "secret"), i.Name, phrase.Count(len(p.Nodes), "node"))
	}
	return nil
}

// secretsGrace is how long a limited key waits for nodes to get an instance's secrets from each other.
const secretsGrace = 2 * time.Minute

// secretWaits has the time.Time since when a limited key has seen an instance wait for its secrets, by instance ID.
type secretWaits struct{ sync.Map }

// limitWaitForSecrets fails once an instance has waited for its secrets for secretsGrace.
func limitWaitForSecrets(c *client.Client, i api.Instance) error {
	if since, _ := client.State[secretWaits](c).LoadOrStore(i.ID, time.Now()); time.Since(since.(time.Time)) < secretsGrace {
		return nil
	}
	return usererr.Errorf(api.ExitNotAllowed, "a replica of %s waits for its secrets, which a limited key cannot send", i.Name).
		Hint("with the owner's key: {form secret sync %s}", i.Name)
}

// SecretDelivery encrypts shipped secrets for the nodes that claim the replicas, which cannot start
// without them. A nil value means that no secrets were shipped.
type SecretDelivery struct {
	conn *client.Client
	seen []stmt.Key // the replicas' nodes at the last encryption
	done bool       // at least one node has the secrets, as has every eligible node in seen
}

// NewSecretDelivery returns a SecretDelivery that has delivered nothing yet.
func NewSecretDelivery(c *client.Client) *SecretDelivery { return &SecretDelivery{conn: c} }

// Update re-encrypts the secrets if the replicas' nodes have changed. It reports whether at least
// one node has the secrets and no eligible node lacks them.
func (k *SecretDelivery) Update(ctx context.Context, i api.Instance) (bool, error) {
	if k == nil {
		return true, nil
	}
	if k.conn.KnownGrant(i.ID) != nil { // its secrets are for its guests, wherever they run
		k.done = true
		return true, nil
	}
	if limited, err := k.conn.HasLimitedKey(); err != nil || limited { // it has changed no secret
		k.done = limited
		return limited, err
	}
	now := appinfo.SortedKeys(lists.Map(i.Replicas, func(r api.Replica) stmt.Key { return r.Node }))
	if len(now) == 0 || k.done && slices.Equal(now, k.seen) {
		return k.done && len(now) > 0, nil
	}
	p, err := edit.NewSecretWriter(ctx, k.conn, i)
	if err == nil {
		_, err = p.Reencrypt(ctx, "")
	}
	if err != nil {
		return false, errors.Join(errors.New("encrypt its secrets for the nodes that run it"), err)
	}
	k.seen, k.done = now, len(p.Nodes) > 0
	return k.done, nil
}

func (k *SecretDelivery) isPending() bool { return k != nil && !k.done }
