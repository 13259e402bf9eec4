package hosting

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/grant"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// defaultVoters lets one voter fail.
const defaultVoters = 3

// Voters chooses the voters of an instance. The zero value keeps the current ones, or picks three.
type Voters struct {
	Count int      // how many to pick, if Nodes is nil
	Nodes []string // by name or peer ID
}

// IsGiven reports whether the owner has named voters or their number.
func (w Voters) IsGiven() bool { return w.Count > 0 || w.Nodes != nil }

// ParseVoters parses "auto", a number, or a list of nodes.
func ParseVoters(text string) (Voters, error) {
	w := Voters{Count: defaultVoters}
	if text == "auto" {
		return w, nil
	}
	if n, err := strconv.Atoi(text); err == nil {
		if n < 1 || n > appspec.MaxVoters || n%2 == 0 {
			return w, usererr.Errorf(api.ExitUsage, "--voters: %d is not an odd number between 1 and %d", n, appspec.MaxVoters)
		}
		w.Count = n
		return w, nil
	}
	for word := range strings.SplitSeq(text, ",") {
		if word == "" || word[0] == '-' {
			return w, usererr.Errorf(api.ExitUsage, "--voters: %q is not auto, a number or a node", word).Hint("to list the nodes: {form node ls}")
		}
		if slices.Contains(w.Nodes, word) {
			return w, usererr.Errorf(api.ExitUsage, "--voters: %s is named twice", word)
		}
		w.Nodes = append(w.Nodes, word)
	}
	if len(w.Nodes)%2 == 0 || len(w.Nodes) > appspec.MaxVoters {
		return w, usererr.Errorf(api.ExitUsage, "--voters: %d nodes were named; a majority needs an odd number, and at most %d", len(w.Nodes), appspec.MaxVoters)
	}
	return w, nil
}

// PlacementOf returns the part of an instance's spec that decides which nodes may host it, and vote for it.
func PlacementOf(i api.Instance) appspec.Spec {
	return appspec.Spec{ID: i.ID, Owner: i.Owner, Name: i.Name, Voters: i.Spec.Voters, Operators: i.Spec.Operators, Labels: i.Spec.Labels}
}

// ChooseVoters returns an instance's voters under a partition contract. s has its name, its hosts and its
// current voters. The contract keep has no voters, unless the instance is confidential: a guest with copies then
// needs the answers of most of their key keepers.
func ChooseVoters(ctx context.Context, c *client.Client, w Voters, contract string, s appspec.Spec) ([]stmt.Key, error) {
	name, old := s.Name, s.Voters
	onlyForKeys := contract != appspec.PartitionStopMinority && contract != appspec.PartitionFence
	if onlyForKeys && s.Labels[nodelabel.Confidential] == "" {
		if w.IsGiven() {
			return nil, usererr.Errorf(api.ExitUsage, "--voters: %s has the partition contract keep, which has no voters", name).
				Hint("add PARTITION stop-minority or PARTITION fence to its Formfile")
		}
		return nil, nil
	}
	keeps, namesHosts := !w.IsGiven() && len(old) > 0, s.Labels[nodelabel.Hosts] != ""
	if keeps && !namesHosts {
		return old, nil
	}
	hosts, err := Load(ctx, c, s)
	if err != nil {
		return nil, err
	}
	isOutside := func(k stmt.Key) bool { return namesHosts && !hosts.Spec.Names(k, stmt.Key{}) }
	if keeps && !slices.ContainsFunc(old, isOutside) {
		return old, nil
	} else if keeps {
		w.Count = max(len(old), defaultVoters)
	}
	picked, err := pickVoters(slices.DeleteFunc(slices.Clone(hosts.Nodes), func(n api.Node) bool {
		return w.Nodes == nil && (isOutside(n.Key) || !grant.Fits(s.Labels, n.Labels))
	}), w, name)
	if onlyForKeys && !w.IsGiven() && len(picked) < defaultVoters { // a single voter would only add a way to fail
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	if at := slices.IndexFunc(picked, isOutside); at >= 0 {
		return nil, usererr.Errorf(api.ExitUsage, "--voters: %s is not one of the hosts of %s", c.NodeName(ctx, picked[at]), name).Hint("name it with --on too")
	}
	for _, key := range picked {
		if n, _ := hosts.Find(key); !grant.Fits(s.Labels, n.Labels) {
			return nil, usererr.Errorf(api.ExitUsage, "--voters: %s cannot keep the key of %s, because it lacks the processor for such guests",
				c.NodeName(ctx, key), name).
				Hint("name other voters")
		}
	}
	if !onlyForKeys || w.IsGiven() {
		warnVoters(ctx, c, hosts, picked, contract)
	}
	return picked, nil
}

// pickVoters returns the nodes that w names. If w names none, it picks live nodes that can write
// their votes to disk. The order depends on name, so that no node votes on every instance.
func pickVoters(nodes []api.Node, w Voters, name string) ([]stmt.Key, error) {
	if w.Nodes != nil {
		var keys []stmt.Key
		for _, word := range w.Nodes {
			n, err := client.MatchNode(nodes, word)
			if err != nil {
				return nil, err
			}
			if slices.Contains(keys, n.Key) {
				return nil, usererr.Errorf(api.ExitUsage, "--voters: %s is named twice", n.Key)
			}
			keys = append(keys, n.Key)
		}
		return keys, nil
	}
	var live []place.Candidate
	for _, n := range nodes {
		if n.Live == "alive" && !nodelabel.Unwritable(n.Labels) {
			total := crdt.Resources{CPUs: n.CPUs, Memory: n.Memory, Disk: n.Disk}
			live = append(live, place.Candidate{
				Key: n.Key, Operator: n.Operator, Labels: n.Labels, Total: total, Draining: n.Draining, Alive: true, // spreads the votes across failure domains
			})
		}
	}
	order := place.Order(appspec.Spec{ID: name, VCPU: 1, MemoryBytes: 1, DiskBytes: 1}, live)
	if len(order) == 0 {
		return nil, usererr.Errorf(api.ExitFailed, "no node can vote on %s: all are down, draining, or unable to write to their disks", name).
			Hint("to list the nodes: {form node ls}").Hint("or name the voters with --voters")
	}
	n := min(cmp.Or(w.Count, defaultVoters), len(order))
	return order[:n-(n+1)%2], nil // an odd number
}

// warnVoters prints the voters, and warns about the risks of that choice.
func warnVoters(ctx context.Context, c *client.Client, hosts List, picked []stmt.Key, contract string) {
	nodes, old, name := hosts.Nodes, hosts.Spec.Voters, hosts.Spec.Name
	progress.Note(ctx, client.KindVoters, "voters: %s", lists.Join(picked, " ", func(k stmt.Key) string { return c.NodeName(ctx, k) }))
	if len(picked) < defaultVoters && len(hosts.Spec.Operators) > 0 {
		progress.Warn(ctx, client.KindVoters, "only hosts vote, and %s has %s among its %s; while that voter is down, the instance does not run\n"+
			"hint: name three or more hosts: {form update %[1]s --on NODE,… --voters auto}",
			name, phrase.Count(len(picked), "voter"), phrase.Count(len(hosts.Allowed()), "host"))
	} else if len(picked) < defaultVoters {
		progress.Warn(ctx, client.KindVoters, "only %d of %d nodes is a voter; while it is down, the instance does not run\n"+
			"hint: once there are three or more nodes: {form update %s --voters auto}", len(picked), len(nodes), name)
	}
	for _, n := range nodes {
		if slices.Contains(picked, n.Key) && nodelabel.Unwritable(n.Labels) {
			progress.Warn(ctx, client.KindVoters, "%s cannot write its votes to disk, and so grants no lease; free some space on it", c.NodeName(ctx, n.Key))
		}
	}
	alive := 0
	for _, k := range old {
		if slices.ContainsFunc(nodes, func(n api.Node) bool { return n.Key == k && n.Live == "alive" }) {
			alive++
		}
	}
	if contract == appspec.PartitionFence && len(old) > 0 && 2*alive <= len(old) {
		progress.Warn(ctx, client.KindVoters,
			"most of the previous voters are unreachable; if they are still alive and miss this change, they may let a second replica run")
	}
}
