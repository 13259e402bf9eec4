package variables

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/jobspec"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/crdt/variable"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store"
)

// Deliver gives one node the keys of the values that after has and before lacks. Call it before after is submitted.
// The other nodes get the keys from that one.
func Deliver(ctx context.Context, c *client.Client, before, after appspec.Spec) error {
	all, had := listSealed(after), listSealed(before)
	added := lists.Filter(all, func(v variable.Sealed) bool { return !slices.Contains(had, v) })
	if after.IsConfidential() && (len(added) > 0 || len(all) > 0 && after.Pack != before.Pack) {
		return checkRuntime(ctx, c, after)
	}
	keys := listKeys(c, added)
	if len(keys) == 0 {
		return nil
	}
	if err := giveKeys(ctx, c, after, keys); err != nil {
		return fmt.Errorf("give a node the variables of %s: %w", after.Name, err)
	}
	return nil
}

func giveKeys(ctx context.Context, c *client.Client, s appspec.Spec, keys []api.VariableKey) error {
	keepers, err := hosting.ListKeepers(ctx, c, s)
	if err != nil {
		return err
	}
	isLimited, err := c.HasLimitedKey()
	if err != nil {
		return err
	}
	if keepers[0].IsConnected && c.IsLocal() && !isLimited { // the socket spares a connection
		return c.API().PutVariableKeys(ctx, keys)
	}
	return hosting.TryKeepers(ctx, c, keepers, func(_ stmt.Key, node *api.Client) error { return node.PutVariableKeys(ctx, keys) })
}

func listSealed(s appspec.Spec) []variable.Sealed {
	return append(variable.ListSealed(s.ID, s.Env), jobspec.ListSealed(s.ID, s.Jobs)...)
}

// listKeys leaves out the values that the caller cannot open. For a limited key, those are the values of earlier
// releases, whose keys the hosts keep.
func listKeys(c *client.Client, values []variable.Sealed) (keys []api.VariableKey) {
	for _, v := range values {
		if _, key, err := open(c, v); err == nil {
			keys = append(keys, api.VariableKey{Sealed: v, Key: key})
		}
	}
	return keys
}

// Supply gives nodes the keys of an instance's release and of its fallback. The caller has verified that they run it.
// It returns the number of values.
func Supply(ctx context.Context, c *client.Client, s appspec.Spec, nodes []stmt.Key) (int, error) {
	current := listKeys(c, listSealed(s))
	keys := slices.Concat(current, listKeys(c, listSealed(appspec.Spec{ID: s.ID, Env: s.Fallback.Env, Jobs: s.Fallback.Jobs})))
	if len(keys) == 0 || len(nodes) == 0 || s.IsConfidential() {
		return 0, nil
	}
	var failures []error
	for _, key := range nodes {
		node, err := c.ReachAPI(ctx, key)
		if err == nil {
			err = node.PutVariableKeys(ctx, keys)
		}
		if err != nil {
			failures = append(failures, fmt.Errorf("give node %s the variables of %s: %w", c.NodeName(ctx, key), s.Name, err))
		}
	}
	if len(failures) == len(nodes) { // otherwise the nodes give them to each other
		return 0, errors.Join(failures...)
	}
	return len(current), nil
}

// checkRuntime refuses a confidential release whose guests could not open its variables.
func checkRuntime(ctx context.Context, c *client.Client, s appspec.Spec) error {
	return c.WithStore(ctx, func(packs *store.Store) error {
		root, err := c.ReadPackRoot(ctx, packs, s.Pack)
		if err != nil || root == nil {
			return cmp.Or(err, fmt.Errorf("%s is no pack", s.Pack))
		}
		_, base, err := c.ReadRoot(ctx, packs, root.Base, cid.MustParse(s.Pack)) // ReadPackRoot has parsed it
		if err != nil || base != nil && base.Runtime != nil && base.Runtime.OpensVariables {
			return err
		}
		return usererr.Errorf(api.ExitFailed, "the confidential base of %s is too old for sealed variables; nothing was changed", s.Name).
			Hint("build a new one, and ship again: {form base build --confidential}")
	})
}
