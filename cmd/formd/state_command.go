package main

import (
	"bufio"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"path/filepath"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/node/self/identity"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/cmd/internal/protocol/tree"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/automerge"
	"github.com/formthefog/formation/crdt/statesync"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

func newStateCommand(stdout io.Writer) *cobra.Command {
	cmd := &cobra.Command{
		Use: "state", Short: "Inspect the state that a stopped node has on disk",
		Long: `Inspect the state in a data directory that no formd is using. Nothing is changed.`,
	}
	data := config.Default(config.HostEnv()).Data
	cmd.PersistentFlags().StringVar(&data, "data", data, "data directory of the node")
	cmd.AddCommand(newVerifyCommand(stdout, &data), newDumpCommand(stdout, &data))
	return tree.Group(cmd)
}

func newVerifyCommand(stdout io.Writer, data *string) *cobra.Command {
	asJSON := false
	cmd := &cobra.Command{
		Use: "verify", Short: "Check every statement of the state log",
		Long: `Read the state log frame by frame, and check the checksum, canonical form, network and
signature of every statement. Then replay the log and report the result. The exit code
is 1 if the log is damaged or contains an invalid statement.`,
		Args: noArgs,
		RunE: func(*cobra.Command, []string) error { return verifyState(*data, asJSON, stdout) },
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "print the answer as JSON")
	return cmd
}

func newDumpCommand(stdout io.Writer, data *string) *cobra.Command {
	var f dumpFilter
	cmd := &cobra.Command{
		Use: "dump", Short: "Print the statements of the state log as lines of JSON",
		Long: `Print one line of JSON for each statement of the state log, in order. A line has the
offset of the frame; the statement's ID, kind, author, epoch, sequence number and body;
and the result of replaying it (held, waits, superseded, refused or bad).`,
		Args: noArgs,
		RunE: func(*cobra.Command, []string) error { return dumpState(*data, f, stdout) },
	}
	cmd.Flags().StringVar(&f.kind, "kind", "", "only statements of this kind")
	cmd.Flags().StringVar(&f.author, "author", "", "only statements signed by this key (a peer ID)")
	cmd.Flags().StringVar(&f.instance, "instance", "", "only statements about this instance ID")
	return cmd
}

// stateReport is the output of formd state verify.
type stateReport struct {
	Log        string         `json:"log"`
	Bytes      int64          `json:"bytes"`
	Frames     int            `json:"frames"`
	Kinds      map[string]int `json:"kinds"` // frames, by kind
	Fates      map[string]int `json:"fates"` // frames, by the result of replaying them
	Bad        []badFrame     `json:"bad"`   // the first maxBad frames that are invalid or refused
	Damage     *damage        `json:"damage"`
	Resync     bool           `json:"resync"` // state was lost and is not restored yet
	Members    int            `json:"members"`
	Nodes      int            `json:"nodes"`
	Instances  int            `json:"instances"`
	Statements int            `json:"statements"` // those in effect
	OK         bool           `json:"ok"`
}

type badFrame struct {
	Offset int64  `json:"offset"`
	Fate   string `json:"fate"`
	Error  string `json:"error"`
}

type damage struct {
	Offset int64  `json:"offset"`
	Rest   int64  `json:"rest"` // bytes from Offset to the end
	Lost   int64  `json:"lost"` // bytes of frames that are missing or beyond repair
	Error  string `json:"error"`
}

// maxBad limits the listed bad frames.
const maxBad = 20

func verifyState(data string, asJSON bool, stdout io.Writer) error {
	r := stateReport{Log: filepath.Join(data, "state", "state.log"), Kinds: map[string]int{}, Fates: map[string]int{}, Bad: []badFrame{}}
	a, err := identity.AuditState(data, automerge.New(), func(f statesync.Found) error {
		kind := "unreadable"
		if f.Statement != nil {
			kind = string(f.Statement.Kind)
		}
		r.Kinds[kind]++
		r.Fates[string(f.Fate)]++
		if (f.Fate == statesync.FateBad || f.Fate == statesync.FateRefused) && len(r.Bad) < maxBad {
			r.Bad = append(r.Bad, badFrame{f.Offset, string(f.Fate), f.Err.Error()})
		}
		return nil
	})
	if err != nil {
		return err
	}
	r.Bytes, r.Frames, r.Resync = a.Size, a.Frames, a.Resync
	r.Members, r.Nodes, r.Instances = len(a.View.Members()), len(a.View.Nodes()), len(a.View.Instances())
	r.Statements = r.Fates[string(statesync.FateHeld)]
	if a.Damage != nil {
		r.Damage = &damage{a.Good, a.Size - a.Good, a.Unreadable, a.Damage.Error()}
	}
	r.OK = r.Damage == nil && r.Fates[string(statesync.FateBad)] == 0
	if asJSON {
		err = json.NewEncoder(stdout).Encode(r)
	} else {
		err = r.writeText(stdout)
	}
	if err != nil || r.OK {
		return err
	}
	return api.Problemf(api.ExitFailed, "the state log is damaged").
		WithHint("start formd: it keeps every statement that it can read, and peers restore the rest")
}

func (r stateReport) writeText(w io.Writer) error {
	p := bufio.NewWriter(w)
	fmt.Fprintf(p, "%s: %d bytes, %d frames\n", r.Log, r.Bytes, r.Frames)
	for _, k := range slices.Sorted(maps.Keys(r.Kinds)) {
		fmt.Fprintf(p, "  %-12s %d\n", k, r.Kinds[k])
	}
	for _, f := range []statesync.Fate{statesync.FateHeld, statesync.FateSuperseded, statesync.FateWaits, statesync.FateRefused, statesync.FateBad} {
		if n := r.Fates[string(f)]; n > 0 {
			fmt.Fprintf(p, "%s: %d\n", f, n)
		}
	}
	for _, b := range r.Bad {
		fmt.Fprintf(p, "%s at byte %d: %s\n", b.Fate, b.Offset, b.Error)
	}
	if d := r.Damage; d != nil {
		fmt.Fprintf(p, "damaged at byte %d: %s; %d bytes are beyond repair\n", d.Offset, d.Error, d.Lost)
	}
	if r.Resync {
		fmt.Fprintf(p, "state was lost at an earlier start: the node makes no decisions until a peer has restored it\n")
	}
	fmt.Fprintf(p, "replays to %d members, %d nodes, %d instances\n", r.Members, r.Nodes, r.Instances)
	if r.OK {
		fmt.Fprintf(p, "ok\n")
	}
	return p.Flush()
}

// dumpFilter selects the statements to print. An empty field matches all.
type dumpFilter struct{ kind, author, instance string }

// dumpLine is one line of formd state dump.
type dumpLine struct {
	Offset    int64          `json:"offset"`
	Verdict   statesync.Fate `json:"verdict"`
	Error     string         `json:"error,omitempty"`
	ID        string         `json:"id,omitempty"`
	Kind      stmt.Kind      `json:"kind,omitempty"`
	Author    *stmt.Key      `json:"author,omitempty"`
	Epoch     uint64         `json:"epoch"`
	Seq       uint64         `json:"seq"`
	Time      *time.Time     `json:"time,omitempty"`
	Deps      []string       `json:"deps,omitempty"`
	Instances []string       `json:"instances,omitempty"` // that it refers to
	Size      int            `json:"size"`
	Body      any            `json:"body,omitempty"`
}

func dumpState(data string, f dumpFilter, stdout io.Writer) error {
	if f.author != "" {
		if _, err := stmt.ParseKey(f.author); err != nil {
			return api.Problemf(api.ExitUsage, "--author: %v", err)
		}
	}
	if f.instance != "" {
		if _, err := appspec.ParseDocID(f.instance); err != nil {
			return api.Problemf(api.ExitUsage, "--instance: %v", err).WithHint("give the instance's ID, not its name; form ls --json shows it")
		}
	}
	out := json.NewEncoder(stdout)
	_, err := identity.AuditState(data, automerge.New(), func(found statesync.Found) error {
		d := newDumpLine(found)
		if f.kind != "" && string(d.Kind) != f.kind || f.author != "" && (d.Author == nil || d.Author.String() != f.author) ||
			f.instance != "" && !slices.Contains(d.Instances, f.instance) {
			return nil
		}
		return out.Encode(d)
	})
	return err
}

func newDumpLine(f statesync.Found) dumpLine {
	d := dumpLine{Offset: f.Offset, Verdict: f.Fate, Size: len(f.Raw)}
	if f.Err != nil {
		d.Error = f.Err.Error()
	}
	st := f.Statement
	if st == nil {
		return d
	}
	d.ID, d.Kind, d.Author, d.Epoch, d.Seq = hex.EncodeToString(st.ID[:]), st.Kind, &st.Author, st.Epoch, st.Seq
	if st.Time != 0 {
		d.Time = new(time.Unix(st.Time, 0).UTC())
	}
	d.Deps = lists.Map(st.Deps, func(dep stmt.ID) string { return hex.EncodeToString(dep[:]) })
	var body map[string]any
	if err := stmt.Unmarshal(st.Body, &body); err != nil {
		d.Error = errors.Join(f.Err, err).Error()
		return d
	}
	d.Instances = referencedInstances(st, body)
	d.Body = toJSONValue("", body)
	return d
}

func referencedInstances(st *stmt.Statement, body map[string]any) (out []string) {
	add := func(v any) {
		if b, ok := v.([]byte); ok && len(b) == len(appspec.DocID{}) {
			out = append(out, appspec.DocID(b).String())
		}
	}
	switch st.Kind {
	case stmt.KindClaim, stmt.KindRecord:
		add(body["inst"])
	case stmt.KindOwner:
		for _, list := range []string{"live", "dead"} {
			ids, _ := body[list].([]any)
			for _, id := range ids {
				add(id)
			}
		}
	case stmt.KindSpec, stmt.KindSecret:
		owner := st.Author
		if own, ok := body["own"].([]byte); ok && len(own) == len(owner) {
			owner = stmt.Key(own)
		}
		dev, _ := body["dev"].([]byte)
		ctr, _ := body["ctr"].(int64)
		if len(dev) == len(stmt.Key{}) && ctr >= 0 {
			out = append(out, appspec.InstanceID(owner, stmt.Key(dev), uint64(ctr)).String())
		}
	}
	return out
}

// The bytes of keyFields are shown as keys, those of idFields as instance IDs, and others as hex.
var (
	keyFields = []string{"key", "operator", "owner", "own", "dev", "invite", "to", "operators", "delegates", "node"}
	idFields  = []string{"inst", "live", "dead"}
)

// toJSONValue converts a decoded CBOR value for JSON output.
func toJSONValue(field string, v any) any {
	switch v := v.(type) {
	case []byte:
		switch {
		case slices.Contains(keyFields, field) && len(v) == len(stmt.Key{}):
			return stmt.Key(v).String()
		case slices.Contains(idFields, field) && len(v) == len(appspec.DocID{}):
			return appspec.DocID(v).String()
		}
		return hex.EncodeToString(v)
	case []any:
		out := make([]any, len(v))
		for i, e := range v {
			out[i] = toJSONValue(field, e)
		}
		return out
	case map[string]any:
		out := make(map[string]any, len(v))
		for k, e := range v {
			out[k] = toJSONValue(k, e)
		}
		return out
	case map[any]any:
		out := make(map[string]any, len(v))
		for k, e := range v {
			name := fmt.Sprint(k) // canonical maps have text keys
			out[name] = toJSONValue(name, e)
		}
		return out
	}
	return v
}
