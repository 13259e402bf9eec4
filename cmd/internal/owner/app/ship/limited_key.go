package ship

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/seal"
	"github.com/formthefog/formation/crdt/stmt"
	storerun "github.com/formthefog/formation/store/run"
)

// A limited key can neither sign nor decrypt secrets. It ships a request with secrets only if the
// instance has these values already (decision 10).

// CheckRights fails if the caller has a limited key that cannot sign a change of the named instance.
// It submits nothing. The owner's own key may sign everything, so sign is not called for it.
func CheckRights(ctx context.Context, c *client.Client, doing, name string, sign func(*crdt.Author) error) error {
	if limited, err := c.HasLimitedKey(); err != nil || !limited {
		return err
	}
	au, err := c.LoadAuthorFor(ctx) // an Author remembers what it signs, so this one is not used again
	if err != nil {
		return err
	}
	if err := sign(au); err != nil {
		return client.ExplainSignError(doing, name, err)
	}
	return nil
}

// CheckMayDeploy refuses a limited key that may not change an instance.
func CheckMayDeploy(ctx context.Context, c *client.Client, i api.Instance) error {
	return CheckRights(ctx, c, "change "+i.Name, i.Name, func(au *crdt.Author) error {
		_, err := au.Set(i.ID, func(s *appspec.Spec) { s.Restart++ })
		return err
	})
}

// CheckAllowed refuses a limited key that could sign no plan for a request, before anything is built. If only the
// pack will tell the name, one instance that the key may change is enough.
func CheckAllowed(ctx context.Context, c *client.Client, r Request) error {
	return CheckRights(ctx, c, "ship "+cmp.Or(r.Name, "an instance"), cmp.Or(r.Name, "INSTANCE"), func(au *crdt.Author) error {
		_, _, refusal := au.Create(appspec.Spec{})
		if refusal != nil {
			refusal = fmt.Errorf("%w: %w", edit.ErrMayNotCreate, refusal)
		}
		for _, s := range au.Instances() {
			if r.Instance != "" && s.ID != r.Instance || r.Name != "" && s.Name != r.Name {
				continue
			}
			if _, refusal = au.Set(s.ID, func(s *appspec.Spec) { s.Restart++ }); !errors.Is(refusal, crdt.ErrNotOwner) && !errors.Is(refusal, stmt.ErrAuthority) {
				return nil // the plan finds other mistakes
			}
		}
		return refusal
	})
}

// checkPlanRights refuses a plan that the caller's key cannot apply, before a node gets its pack.
func checkPlanRights(ctx context.Context, c *client.Client, p *Plan) error {
	if limited, err := c.HasLimitedKey(); err != nil || !limited {
		return err
	}
	if !p.IsNew() && p.After.Grant.String() != p.Before.Grant.String() {
		return client.GrantKeyError(p.After.Name, "a change of its grant or of its disks")
	}
	err := CheckRights(ctx, c, "sign "+p.After.Name, p.After.Name, func(au *crdt.Author) error {
		if p.IsNew() {
			_, _, err := au.Create(p.After)
			return err
		}
		_, err := au.Set(p.Before.ID, p.edit.Change)
		return err
	})
	if err != nil {
		return err
	}
	return requireSameSecrets(ctx, c, p)
}

// saltsTimeout limits the wait for one node's salts.
const saltsTimeout = 10 * time.Second

// requireSameSecrets fails unless a plan's instance already has the secrets of its request.
func requireSameSecrets(ctx context.Context, c *client.Client, p *Plan) error {
	changed := edit.ObsoleteSecrets(p.had, p.request.Secrets)
	values := map[string][]byte{} // not yet known to match
	for _, s := range p.request.Secrets {
		switch {
		case s.Remove:
		case slices.ContainsFunc(p.had, func(h crdt.Secret) bool { return h.Name == s.Name && h.Env == s.Env }):
			values[s.Name] = s.Value
		default:
			changed = append(changed, s.Name)
		}
	}
	if len(changed) == 0 && len(values) > 0 && p.Before.IsConfidential() { // no node has their salts
		return client.GrantKeyError(p.Before.Name, "a ship with secrets")
	}
	if len(changed) == 0 && len(values) > 0 {
		var err error
		if changed, err = findChangedSecrets(ctx, c, p, values); err != nil {
			return err
		}
	}
	if len(changed) == 0 {
		return nil
	}
	return usererr.Errorf(api.ExitNotAllowed, "only the owner's own key can change the secrets of %s, and these differ: %s",
		p.Before.Name, strings.Join(storerun.DescribeSecrets(changed), ", ")).
		Hint("run the command once with the owner's key; this key can then ship with the same values")
}

// findChangedSecrets compares values with the sums that the owner signed. The salts come from the nodes
// that have the secrets. No value leaves this machine, and a node that lies can only cause a refusal.
func findChangedSecrets(ctx context.Context, c *client.Client, p *Plan, values map[string][]byte) (changed []string, err error) {
	i, err := c.API().Instance(ctx, p.Before.ID)
	if err != nil {
		return nil, err
	}
	left := slices.DeleteFunc(slices.Clone(p.had), func(s crdt.Secret) bool { _, given := values[s.Name]; return !given })
	nodes := appinfo.PresentHosts(i)
	for _, s := range left {
		nodes = append(nodes, slices.DeleteFunc(slices.Clone(s.To), func(k stmt.Key) bool { return slices.Contains(nodes, k) })...)
	}
	compared := map[string]bool{}
	var failures []error
	for _, node := range nodes {
		salts, err := askSalts(ctx, c, node, i.ID)
		if ctx.Err() != nil {
			return nil, ctx.Err()
		} else if err != nil {
			failures = append(failures, fmt.Errorf("%s: %w", c.NodeName(ctx, node), err))
		}
		for _, salt := range salts {
			compared[salt.Name] = true
			left = slices.DeleteFunc(left, func(s crdt.Secret) bool {
				return s.Name == salt.Name && seal.Matches(salt.Salt, values[s.Name], s.Sum)
			})
		}
		if len(left) == 0 {
			return nil, nil
		}
	}
	for _, s := range left {
		if compared[s.Name] {
			changed = append(changed, s.Name)
		}
	}
	if len(changed) > 0 {
		return changed, nil
	}
	if len(failures) == 0 {
		failures = append(failures, errors.New("no node has them"))
	}
	return nil, usererr.Errorf(api.ExitNotAllowed, "a limited key needs a node of %s to confirm that its secrets are unchanged: %v",
		i.Name, errors.Join(failures...)).
		Hint("check its nodes: {form status %s}", i.Name).Hint(client.UseOwnersKey)
}

func askSalts(ctx context.Context, c *client.Client, node stmt.Key, instance string) ([]api.SecretSalt, error) {
	ctx, cancel := context.WithTimeout(ctx, saltsTimeout)
	defer cancel()
	peer, err := c.APIOf(ctx, node)
	if err != nil {
		return nil, err
	}
	return peer.SecretSalts(ctx, instance)
}
