package deploying

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/jobspec"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/crdt/variable"
	"github.com/formthefog/formation/internal/domain"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

// Setting is one row of a plan. "" means that it is not set.
type Setting struct {
	Name   string `json:"name"`
	Before string `json:"before"`
	After  string `json:"after"`
}

// release is a spec with its pack. The spec is zero before an instance exists. root may be nil.
type release struct {
	appspec.Spec
	root *rootnode.Root
}

func (r *release) readRoot(ctx context.Context, c *client.Client) error {
	return c.WithStore(ctx, func(s *store.Store) (err error) {
		r.root, err = c.ReadPackRoot(ctx, s, r.Pack)
		return err
	})
}

// hostNamer returns a function that names the hosts of a spec.
func hostNamer(ctx context.Context, c *client.Client) func(stmt.Key) string {
	return func(k stmt.Key) string {
		if owner, err := c.Owner(); err == nil && k == owner { // the plan has failed without an owner
			return "those that you vouch for"
		}
		return c.NodeName(ctx, k)
	}
}

// compareSettings returns the main settings that are set, and then the details that an update changes.
func compareSettings(before, after release, nameHost func(stmt.Key) string) []Setting {
	rows := pairUp(before.listMain(nameHost), after.listMain(nameHost))
	rows = slices.DeleteFunc(rows, func(s Setting) bool { return s.Before == "" && s.After == "" })
	if before.root == nil {
		return rows
	}
	details := pairUp(before.listDetails(), after.listDetails())
	return append(rows, slices.DeleteFunc(details, func(s Setting) bool { return s.Before == s.After })...)
}

// pairUp joins two lists of names and values.
func pairUp(before, after [][2]string) (rows []Setting) {
	index := map[string]int{}
	for _, pair := range slices.Concat(after, before) {
		if _, known := index[pair[0]]; !known {
			index[pair[0]], rows = len(rows), append(rows, Setting{Name: pair[0]})
		}
	}
	for _, pair := range before {
		rows[index[pair[0]]].Before = pair[1]
	}
	for _, pair := range after {
		rows[index[pair[0]]].After = pair[1]
	}
	return rows
}

func (r release) listMain(nameHost func(stmt.Key) string) [][2]string {
	if r.Pack == "" {
		return nil
	}
	cfg := cmp.Or(r.root, &rootnode.Root{}).Run
	size := func(n uint64) string {
		if n == 0 {
			return ""
		}
		return phrase.Bytes(n)
	}
	pairs := [][2]string{
		{"Image", cfg.Image}, {"Pack", r.Pack}, {"Replicas", strconv.Itoa(r.Replicas)},
		{"Memory", size(r.MemoryBytes)}, {"CPUs", strconv.Itoa(r.VCPU)}, {"Disk", size(cfg.DiskBytes)},
		{"Volumes", lists.Join(cfg.Volumes, ", ", func(v run.Volume) string { return v.Path + " (" + size(v.Bytes) + ")" })},
		{"Copies", run.Replication{Mode: r.Replicate, Copies: r.Copies}.String()},
		{"Ports", strings.Join(r.Expose, ", ")}, {"Domains", lists.Join(domain.Rules(r.Domains), ", ", domain.Rule.Address)},
		{"Command", showCommand(cfg.Entrypoint)},
		{"Hosts", cmp.Or(lists.Join(r.Operators, ", ", nameHost), "any node")}, {"Region", r.Region}, {"Confidential", cfg.Confidential},
	}
	for _, name := range slices.Sorted(maps.Keys(r.Jobs)) {
		pairs = append(pairs, [2]string{"Job " + name, r.Jobs[name].Cron + ": " + phrase.CommandLine(slices.Clone(jobspec.ShowCommand(r.Jobs[name].Command))...)})
	}
	for _, name := range slices.Sorted(maps.Keys(r.Env)) {
		if name != appinfo.ProjectVariable && name != appinfo.ServiceVariable && name != appinfo.RenamedVariable {
			pairs = append(pairs, [2]string{"Variable " + name, showValue(name, r.Env[name])})
		}
	}
	return pairs
}

// showValue shows a sealed value by a few letters, which tell a change.
func showValue(name, text string) string {
	if variable.IsSealed(text) {
		return fmt.Sprintf("sealed (%.6s)", variable.Sealed{Name: name, Text: text}.ID())
	}
	return cmp.Or(text, `""`)
}

// showCommand puts words in place of the arguments that a compose service keeps in its secrets.
func showCommand(argv []string) string {
	shown := slices.DeleteFunc(slices.Clone(argv), run.IsHiddenArgument)
	if hidden := len(argv) - len(shown); hidden > 0 {
		return phrase.CommandLine(shown...) + ", with " + phrase.Count(hidden, "secret argument")
	}
	return phrase.CommandLine(shown...)
}

// listDetails needs the root.
func (r release) listDetails() [][2]string {
	cfg := r.root.Run
	pairs := [][2]string{
		{"State", string(r.Phase)}, {"SSH keys", strings.Join(r.SSHKeys, "\n")}, {"Partition", r.Partition}, {"GPU", r.GPU},
		{"Domain rules", strings.Join(reach.CurrentDomains(r.Domains), "\n")}, {"Working folder", cfg.Workdir}, {"Restart", cfg.Restart}, {"Init", cfg.Init},
		{"Users", lists.Join(cfg.Users, ", ", func(u rootnode.User) string { return u.Name })},
	}
	if cfg.Health != nil {
		pairs = append(pairs, [2]string{"Health check", packer.DescribeHealth(cfg.Health)})
	}
	for _, name := range slices.Sorted(maps.Keys(r.Labels)) {
		if !strings.HasPrefix(name, "formd.") { // form sets these, for what other rows show
			pairs = append(pairs, [2]string{"Node label " + name, r.Labels[name]})
		}
	}
	for _, v := range cfg.Env {
		pairs = append(pairs, [2]string{"Pack's variable " + v.Key, v.Value})
	}
	cfg.Image, cfg.Volumes, cfg.Jobs, cfg.Confidential = "", nil, nil, "" // listMain has these
	return append(pairs, cfg.Pairs()...)
}

// describeSecrets has a row for each secret that changes. A compose service has all its variables in a few.
func describeSecrets(names []string) (rows []Setting) {
	for _, name := range names {
		row := Setting{Name: "Secret " + name, After: "changes; never shown"}
		if run.IsVariablesSecret(name) {
			row.Name = "Secret variables"
		}
		if !slices.Contains(rows, row) {
			rows = append(rows, row)
		}
	}
	return rows
}
