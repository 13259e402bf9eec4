package sandbox

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// Sweep pauses or deletes the sandboxes and spares whose time has ended. For a deletion, the node's clock must agree,
// and no node may know of a pause or a longer timeout. So a sandbox stays while a node that may have such news is silent.
func Sweep(ctx context.Context, c *client.Client) error {
	owner, err := c.Owner()
	if err != nil {
		return err
	}
	entries, err := c.ListEntryNodes(ctx, owner)
	if err != nil {
		return err
	}
	all, err := listAll(ctx, c)
	if err != nil {
		return err
	}
	watch := client.State[nodeWatch](c)
	watch.record(time.Now(), entries, all)

	var failed error
	report := func(s Sandbox, err error) {
		if err != nil && !errors.Is(err, ErrNotFound) { // another front end may be faster
			failed = errors.Join(failed, fmt.Errorf("%s: %w", s.Name, err))
		}
	}
	for _, s := range lists.Filter(all, func(s Sandbox) bool { return s.hasEnded() && s.AutoPause }) {
		report(s, s.change(ctx, c, func(s *Sandbox) error {
			if s.hasEnded() {
				s.setPaused(!s.DropMemory)
			}
			return nil
		}))
	}
	due, err := confirmEnds(ctx, c, owner, lists.Filter(all, func(s Sandbox) bool { return s.isDue() && s.instance.Expired }))
	for _, s := range due {
		report(s, s.killIf(ctx, c, Sandbox.isDue))
	}
	return errors.Join(failed, err)
}

func (s Sandbox) isDue() bool { return s.hasEnded() && !s.AutoPause }

// confirmEnds returns those of some ended sandboxes whose end all their witnesses confirm.
func confirmEnds(ctx context.Context, c *client.Client, owner stmt.Key, ended []Sandbox) ([]Sandbox, error) {
	watch, witnesses := client.State[nodeWatch](c), map[string][]stmt.Key{}
	var ask []stmt.Key
	ended = slices.DeleteFunc(ended, func(s Sandbox) bool {
		live, dead := watch.listWitnesses(s)
		if len(dead) == 0 {
			witnesses[s.ID], ask = live, append(ask, live...)
		} else if watch.isFirstDelay() {
			progress.Warn(ctx, Kind, "some sandboxes whose time has ended stay stopped until %s returns, because it may know of a pause or a longer timeout\n"+
				"hint: if that node will not return: {form node forget %[1]s}", c.NodeName(ctx, dead[0]))
		}
		return len(dead) > 0
	})
	if len(ended) == 0 {
		return nil, nil
	}
	v, silent, err := c.MergeOwnerViews(ctx, owner, appinfo.SortedKeys(ask))
	if err != nil {
		return nil, err
	}
	return lists.Filter(ended, func(s Sandbox) bool {
		spec, _ := v.Instance(s.ID)
		latest, err := openSandbox(c, spec, s.instance)
		return err == nil && latest.isDue() && !slices.ContainsFunc(witnesses[s.ID], func(key stmt.Key) bool { return slices.Contains(silent, key) })
	}), nil
}
