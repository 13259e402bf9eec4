package usage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/usage/report"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/receipt"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
)

// receiptsTimeout limits the time for all receipts of one node.
const receiptsTimeout = 10 * time.Minute

// SumRequest selects receipts. Scope.Instance may also be the name or the ID of a deleted instance.
type SumRequest struct {
	Scope
	Nodes        []string // references; none means all
	Since, Until time.Time
	By           []string // some of report.Groups; none means by instance, and in the operator's view also by owner
	MemoryDir    string   // remembers the receipts that were seen; "" means none
}

// Sum fetches, verifies and sums receipts. It asks every node, because any may have hosted the owner.
// Pass the report's problems to Incomplete.
func Sum(ctx context.Context, c *client.Client, r SumRequest) (report.Report, error) {
	q := report.Query{Since: r.Since, Until: r.Until, By: r.By}
	if err := q.Check(); err != nil {
		return report.Report{}, usererr.Errorf(api.ExitUsage, "%w", err)
	}
	s, notFound, err := resolve(ctx, c, r.Scope)
	if err != nil {
		return report.Report{}, err
	}
	if r.Instance != "" {
		ref, _ := client.ParseRef(r.Instance) // resolve has checked it
		q.Name = ref.Name
		if (receipt.Subject{Instance: ref.Name, Source: receipt.Measured}).Check() == nil {
			q.Instance = ref.Name
		}
	}
	if s.instance != nil {
		q.Instance = s.instance.ID
	}
	if len(q.By) == 0 && s.isHost {
		q.By = []string{"owner", "instance"}
	} else if len(q.By) == 0 {
		q.By = []string{"instance"}
	}
	col := collector{owner: s.owner, sources: s.sources, asksAll: !s.isHost && len(r.Nodes) == 0, now: time.Now()}
	if len(r.Nodes) > 0 {
		if col.sources, err = s.chooseNodes(r.Nodes); err != nil {
			return report.Report{}, err
		}
	}
	if col.network, err = c.Network(ctx); err != nil {
		return report.Report{}, err
	}
	if err := openKeyFor(c, col.sources); err != nil {
		return report.Report{}, err
	}
	defer progress.Start(ctx, KindUsage, "fetching and verifying receipts").Done()
	sums, err := col.collect(ctx, q, r.MemoryDir)
	if err == nil && notFound != nil && sums.Complete && len(sums.Rows) == 0 {
		err = usererr.Errorf(api.ExitNotFound, "there is no instance %q, and no receipt of this period names it", q.Name).
			Hint("to list the instances of the period: {form usage}; to look further back, add --since 400d")
	}
	return sums, err
}

func (s survey) chooseNodes(words []string) ([]source, error) {
	chosen := map[stmt.Key]bool{}
	for _, word := range words {
		n, err := client.MatchNode(s.nodes, word)
		if err != nil {
			return nil, err
		}
		chosen[n.Key] = true
	}
	return slices.DeleteFunc(slices.Clone(s.sources), func(n source) bool { return !chosen[n.key] }), nil
}

// collector gathers the chains of a report.
type collector struct {
	network stmt.NetworkID
	owner   stmt.Key // zero: all
	sources []source
	asksAll bool // sources are all nodes of the network
	now     time.Time
}

func (c collector) collect(ctx context.Context, q report.Query, memoryDir string) (report.Report, error) {
	seen, err := loadMemory(memoryDir, c.network, c.now)
	if err != nil {
		return report.Report{}, err
	}
	chains, problems, err := askAll(ctx, c.sources, receiptsTimeout, func(ctx context.Context, from source, node *api.Client) ([]report.Verified, error) {
		return c.fetchChains(ctx, from, node, seen, q.Since)
	})
	if err != nil {
		return report.Report{}, err
	}
	next := map[chainKey]remembered{}
	for _, v := range chains {
		key := chainKey{v.Chain.Node, v.Chain.Owner}
		findings, marks := seen.chains[key].compare(v.Checked, q.Since, c.now)
		for _, f := range findings {
			problems = append(problems, v.Chain.Problem(f))
		}
		if _, known := seen.chains[key]; known || !isEmpty(v) {
			next[key] = remembered{NodeName: v.Chain.NodeName, Marks: marks}
		}
	}
	problems = append(problems, c.findGoneNodes(seen, q.Since, next)...)
	for key, r := range next {
		if was, known := seen.chains[key]; !known || !reflect.DeepEqual(was, r) {
			err = cmp.Or(err, seen.save(key, r))
		}
	}
	if err != nil {
		progress.Warn(ctx, KindUsage, "cannot remember these receipts, so a node could rewrite them unnoticed: %v", err)
	}
	return report.Make(c.network, q, slices.DeleteFunc(chains, isEmpty), slices.Compact(problems)), nil
}

// isEmpty reports whether a node has stated that it never had anything of the owner.
func isEmpty(v report.Verified) bool {
	head, ok := v.Checked.Head()
	return ok && head.Seq == 1 && len(head.Lines) == 0 && len(v.Checked.Findings) == 0
}

// findGoneNodes reports the nodes that had receipts, and may have left during or after the period.
func (c collector) findGoneNodes(seen memory, since time.Time, next map[chainKey]remembered) (problems []report.Problem) {
	for _, key := range slices.SortedFunc(maps.Keys(seen.chains), func(x, y chainKey) int { return x.node.Compare(y.node) }) {
		if !c.asksAll || key.owner != c.owner || slices.ContainsFunc(c.sources, func(s source) bool { return s.key == key.node }) {
			continue
		}
		r := seen.chains[key]
		if r.GoneAt = cmp.Or(r.GoneAt, c.now); since.Before(r.GoneAt) {
			problems = append(problems, report.Problem{
				Code: report.Gone, Node: key.node, NodeName: r.NodeName,
				Text: "it had receipts for you, and left the network before " + r.GoneAt.UTC().Format(time.RFC3339),
			})
		}
		next[key] = r
	}
	return problems
}

func (c collector) fetchChains(ctx context.Context, from source, node *api.Client, seen memory, since time.Time) (chains []report.Verified, _ error) {
	owners := map[stmt.Key]bool{c.owner: true}
	if c.owner.IsZero() {
		listed, err := node.ReceiptOwners(ctx)
		if err != nil {
			return nil, err
		}
		clear(owners)
		for _, o := range listed {
			owners[o.Owner] = true
		}
		for key := range seen.chains {
			if key.node == from.key {
				owners[key.owner] = true
			}
		}
	}
	for _, owner := range slices.SortedFunc(maps.Keys(owners), stmt.Key.Compare) {
		raws, err := fetchReceipts(ctx, node, api.UsageOptions{Owner: owner, Since: since, From: seen.chains[chainKey{from.key, owner}].firstNeeded(since)})
		if err != nil {
			return chains, err
		}
		chain := report.Chain{Node: from.key, NodeName: from.name, Owner: owner, Receipts: raws}
		chains = append(chains, report.Verified{Chain: chain, Checked: receipt.Check(c.network, from.key, owner, raws, since)})
	}
	return chains, nil
}

// minReceiptBytes is less than the size of any receipt. It also bounds the number of false ones.
const minReceiptBytes = 200

func fetchReceipts(ctx context.Context, node *api.Client, o api.UsageOptions) (raws [][]byte, _ error) {
	for size := 0; ; {
		page, err := node.Receipts(ctx, o)
		if err != nil {
			return nil, err
		}
		for _, raw := range page.Receipts {
			size += max(len(raw), minReceiptBytes)
		}
		switch raws = append(raws, page.Receipts...); {
		case size > receipt.MaxStoredBytes+2*receipt.MaxBytes:
			return nil, errors.New("it sends more receipts than a node keeps")
		case page.Next == 0:
			return append([][]byte{}, raws...), nil
		case len(page.Receipts) == 0:
			return nil, errInvalidAnswer
		}
		o.Since, o.From = time.Time{}, page.Next
	}
}

// Verify checks an exported report without a network, and sums it again. by, if not empty, replaces the
// file's grouping. Verify also compares the file with the receipts in memoryDir, which it does not change.
func Verify(data []byte, by []string, memoryDir string) (report.Report, error) {
	e, err := report.Recheck(data)
	if err != nil {
		return report.Report{}, usererr.Errorf(api.ExitUsage, "the file is not a report of usage: %w", err).
			Hint("to make one: {form usage --json >usage.json}")
	}
	if len(by) > 0 {
		e.Query.By = by
	}
	if err := e.Query.Check(); err != nil {
		return report.Report{}, usererr.Errorf(api.ExitUsage, "%w", err)
	}
	seen, err := loadMemory(memoryDir, e.Network, time.Now())
	for _, v := range e.Chains {
		for _, m := range seen.chains[chainKey{v.Chain.Node, v.Chain.Owner}].Marks {
			if m.concerns(e.Query.Since) && v.Checked.Contradicts(m.signed) {
				text := fmt.Sprintf("the node has shown you another version of receipt %d", m.signed.Seq)
				e.Problems = append(e.Problems, v.Chain.Problem(receipt.Finding{Fault: receipt.Rewritten, Text: text}))
			}
		}
	}
	return report.Make(e.Network, e.Query, e.Chains, e.Problems), err
}
