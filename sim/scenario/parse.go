package scenario

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"go.yaml.in/yaml/v4"

	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/textfile"
)

// Limits of a scenario file.
const (
	maxFile    = 64 << 10
	maxEntries = 256
	maxSteps   = 20_000
)

// Tiers lists the tiers, from the most repeatable to the most real.
var Tiers = []string{"des", "live", "proc", "vm"}

func (s *Scenario) findEntryLines(raw []byte) error {
	var doc yaml.Node
	if err := yaml.Unmarshal(raw, &doc); err != nil {
		return err
	}
	top := doc.Content[0].Content // keys and values in turn
	for i := 0; i+1 < len(top); i += 2 {
		if top[i].Value != "schedule" {
			continue
		}
		for k, n := range top[i+1].Content {
			if k < len(s.Schedule) {
				s.Schedule[k].line = n.Line
			}
		}
	}
	return nil
}

// Parse parses and validates a scenario file, and gives the scenario this name.
func Parse(name string, raw []byte) (*Scenario, error) {
	if len(raw) > maxFile {
		return nil, fmt.Errorf("%s: %d bytes, at most %d", name, len(raw), maxFile)
	}
	text, err := textfile.Read(raw)
	if err != nil {
		return nil, fmt.Errorf("scenario %s:%w", name, err)
	}
	raw = []byte(normalizeValues(text))
	s := &Scenario{Name: name}
	d := yaml.NewDecoder(bytes.NewReader(raw))
	d.KnownFields(true)
	err = explainYAMLError(raw, d.Decode(s))
	if err == nil {
		if more := d.Decode(&yaml.Node{}); !errors.Is(more, io.EOF) {
			err = errors.New("more than one document")
		}
	}
	if err == nil {
		err = s.findEntryLines(raw)
	}
	if err == nil {
		err = s.validate()
	}
	if err != nil {
		return nil, fmt.Errorf("scenario %s: %w", name, err)
	}
	return s, nil
}

func (s *Scenario) validate() error {
	var bad []error
	say := func(ok bool, format string, args ...any) {
		if !ok {
			bad = append(bad, fmt.Errorf(format, args...))
		}
	}
	share := func(what string, x float64) { say(x >= 0 && x <= 1, "%s: %v is not from 0 to 1", what, x) }
	say(s.About != "" && !strings.Contains(s.About, "\n"), "about: must be one line that says what the scenario shows")
	say(s.Nodes >= MinNodes && s.Nodes <= MaxNodes, "nodes: %d, allowed are %d to %d", s.Nodes, MinNodes, MaxNodes)
	share("network.loss", s.Network.Loss)
	share("network.duplicate", s.Network.Duplicate)
	share("network.damage", s.Network.Damage)
	share("liars", s.Liars)
	share("newcomers", s.Newcomers)
	say(s.Drift >= 0 && s.Drift <= 500_000, "drift: %d, at most 500000 millionths", s.Drift)
	say(s.Domains >= 0 && s.Domains <= MaxNodes, "domains: %d", s.Domains)
	for _, t := range s.Tiers {
		say(slices.Contains(Tiers, t), "tiers: %q is not one of %v", t, Tiers)
	}
	w := s.Workload
	say(w.Replicas >= 0 && w.Replicas <= 64, "workload.replicas: %d, at most 64", w.Replicas)
	say(w.Voters >= 0 && w.Voters <= MinNodes, "workload.voters: %d, at most %d", w.Voters, MinNodes)
	say(w.Instances == Count{} || w.Replicas > 0, "workload.replicas: required for %v instances", w.Instances)
	say(slices.Contains([]string{"", "keep", "stop-minority", "fence"}, w.Partition), "workload.partition: %q is not one of keep, stop-minority, fence",
		w.Partition)
	say(slices.Contains([]string{"", "sync", "strict"}, w.Replicate), "workload.replicate: %q is not one of sync, strict", w.Replicate)
	say(w.Replicate == "" || w.Partition != "fence", "workload.replicate: the simulator cannot combine it with fence")
	isAfterValid := w.After >= 0 && (w.After == 0 || w.Changes.Max > 0 && w.After < s.Until.Max)
	say(isAfterValid, "workload.changes-after: %v needs workload.changes, and must be before until", w.After)
	say(w.Confidential >= 0 && w.Confidential <= 64, "workload.confidential: %d replicas, at most 64", w.Confidential)
	say(w.Confidential <= 0 || slices.Equal(s.Tiers, []string{"live"}), "workload.confidential: needs tiers: [live]")
	say(!w.Site || w.Instances == Count{} && len(s.Tiers) > 0 && !slices.Contains(s.Tiers, "des") && !slices.Contains(s.Tiers, "live"),
		"workload.site: needs tiers: [proc] or [vm], and excludes workload.instances")
	e := s.Expect
	areSharesValid := e.Served == 0 && e.Truthful == 0 || min(e.Served, e.Truthful) >= 0 && w.Site
	say(areSharesValid, "expect.served and expect.truthful: must be positive, and need workload.site")
	say(e.Keys == 0 || e.Keys > 0 && w.Confidential > 0, "expect.keys: must be positive, and needs workload.confidential")
	say(slices.Contains([]string{"", "lost", "none"}, e.Moves), "expect.moves: %q is not one of lost, none", e.Moves)
	say(slices.Contains([]string{"", "some", "none"}, e.Takeovers), "expect.takeovers: %q is not one of some, none", e.Takeovers)
	say(len(s.Schedule) <= maxEntries, "schedule: %d entries, at most %d", len(s.Schedule), maxEntries)
	for i := range s.Schedule {
		say(s.Schedule[i].Lifetimes == Span{} || s.Until != Span{}, "until: required when an entry has lifetimes")
		say(w.Site || !s.Schedule[i].namesRole(), "line %d: the roles %v need workload.site", s.Schedule[i].line, roles)
		if err := s.Schedule[i].validate(); err != nil {
			bad = append(bad, fmt.Errorf("line %d: %w", s.Schedule[i].line, err))
		}
	}
	return errors.Join(bad...)
}

func (e *Entry) namesRole() bool {
	return e.Node.IsRole() || slices.ContainsFunc(e.Choose, func(c Choice) bool { return c.Node.IsRole() }) ||
		slices.ContainsFunc(e.Each, func(a Action) bool { return a.Node.IsRole() })
}

func (e *Entry) validate() error {
	if e.At != (Span{}) && e.Then != (Span{}) {
		return errors.New("use at or then, not both")
	}
	if e.Lifetimes != (Span{}) && (e.Lifetimes.Min < time.Second || e.Repeat != Count{} || e.Node != Each) {
		return errors.New("lifetimes: must be at least 1s, needs node: each, and excludes repeat")
	}
	if e.At.Min < 0 || e.Then.Min < 0 || e.Every.Min < 0 {
		return errors.New("at, then and every must not be negative")
	}
	forms := 0
	for _, is := range []bool{e.Do != "", len(e.Choose) > 0, len(e.Each) > 0} {
		if is {
			forms++
		}
	}
	if forms != 1 {
		return errors.New("use exactly one of do, choose and each")
	}
	if len(e.Choose) == 0 && len(e.Each) == 0 {
		return e.Action.validate()
	}
	if e.Action != (Action{}) {
		return errors.New("with choose or each, the fields of an action go inside the list")
	}
	for _, c := range e.Choose {
		if err := c.validate(); err != nil {
			return err
		}
		if c.Weight < 0 || c.Weight > 1000 {
			return fmt.Errorf("weight: %d, from 0 to 1000", c.Weight)
		}
	}
	for _, a := range e.Each {
		if err := a.validate(); err != nil {
			return err
		}
	}
	return nil
}

// validate checks the fields of an action against its verb.
func (a Action) validate() error {
	v, ok := findVerb(a.Do)
	if !ok {
		return fmt.Errorf("unknown verb %q", a.Do)
	}
	given := map[string]bool{
		"node": a.Node != "", "for": a.For != Span{}, "by": a.By != Span{}, "share": a.Share != 0, "kind": a.Kind != "",
		"name": a.Name != "", "owner": a.Owner != 0, "replicas": a.Replicas != 0, "partition": a.Partition != "", "operators": a.Operators != "",
		"pack-mib": a.PackMiB != 0,
	}
	for _, f := range fields {
		switch {
		case given[f] && !slices.Contains(v.takes, f):
			return fmt.Errorf("%s does not accept the field %s", a.Do, f)
		case !given[f] && slices.Contains(v.needs, f):
			return fmt.Errorf("%s needs the field %s", a.Do, f)
		}
	}
	switch {
	case a.Kind != "" && !slices.Contains(v.kinds, a.Kind):
		return fmt.Errorf("%s: kind %q is not one of %v", a.Do, a.Kind, v.kinds)
	case !(a.Share >= 0 && a.Share <= 1):
		return fmt.Errorf("%s: share %v is not from 0 to 1", a.Do, a.Share)
	case a.For.Min < 0:
		return fmt.Errorf("%s: for %v", a.Do, a.For.Min)
	case a.Owner < 0 || a.Owner > 15:
		return fmt.Errorf("%s: owner %d, from 0 to 15", a.Do, a.Owner)
	case a.Replicas < 0 || a.Replicas > 64:
		return fmt.Errorf("%s: replicas %d, at most 64", a.Do, a.Replicas)
	case !slices.Contains([]string{"", "keep", "stop-minority", "fence"}, a.Partition):
		return fmt.Errorf("%s: partition %q is not one of keep, stop-minority, fence", a.Do, a.Partition)
	case !slices.Contains([]string{"", "honest"}, a.Operators):
		return fmt.Errorf("%s: operators %q: use honest, or omit it to allow every member", a.Do, a.Operators)
	case a.PackMiB < 0 || a.PackMiB > 16<<10:
		return fmt.Errorf("%s: pack-mib %d, at most %d", a.Do, a.PackMiB, 16<<10)
	}
	return nil
}

// fields are those of an action, in the order in which they are checked.
var fields = []string{"node", "for", "by", "share", "kind", "name", "owner", "replicas", "partition", "operators", "pack-mib"}

func findVerb(name string) (Verb, bool) {
	return lists.Find(Verbs, func(v Verb) bool { return v.Name == name })
}
