package usage

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/receipt"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/clip"
	"github.com/formthefog/formation/internal/jsonfile"
)

// A node's key can sign any history. Only a reader that remembers a receipt notices when the node later
// shows another history, or leaves the network. The memory is a folder with one file for each chain.

type chainKey struct{ node, owner stmt.Key }

// remembered is what a reader has seen of one chain.
type remembered struct {
	NodeName string `json:"node_name,omitempty"`
	// Marks has the latest closed receipt, and earlier ones that the chain did not continue.
	Marks  []mark    `json:"marks"`
	GoneAt time.Time `json:"gone_at,omitzero"` // when the node was first missing from the network
}

type mark struct {
	Receipt []byte `json:"receipt"`
	// BrokenAt is when the chain first failed to continue the receipt. Later periods do not depend on it.
	BrokenAt time.Time `json:"broken_at,omitzero"`

	signed receipt.Signed
}

// maxMarks limits what a node that keeps rewriting its history adds to a file.
const maxMarks = 16

func (m mark) concerns(since time.Time) bool { return m.BrokenAt.IsZero() || since.Before(m.BrokenAt) }

// firstNeeded returns the number of the oldest receipt that a period must be compared with, or 0.
func (r remembered) firstNeeded(since time.Time) (seq uint64) {
	for _, m := range r.Marks {
		if m.concerns(since) && (seq == 0 || m.signed.Seq < seq) {
			seq = m.signed.Seq
		}
	}
	return seq
}

// compare returns how a chain contradicts the memory, and what to remember of it.
func (r remembered) compare(c receipt.Checked, since, now time.Time) (findings []receipt.Finding, next []mark) {
	if _, ok := c.Head(); !ok {
		return nil, r.Marks
	}
	for _, m := range r.Marks {
		if !m.concerns(since) {
			next = append(next, m)
			continue
		}
		f, agrees := c.Compare(m.signed)
		if !agrees {
			findings = append(findings, f)
		}
		if !agrees || !c.Continues(m.signed) {
			if m.BrokenAt.IsZero() {
				m.BrokenAt = now
			}
			next = append(next, m)
		}
	}
	last, ok := c.LastClosed()
	if ok && !slices.ContainsFunc(next, func(m mark) bool { return m.signed.ID == last.ID }) {
		next = append(next, mark{Receipt: last.Raw, signed: last})
	}
	if len(next) > maxMarks {
		return findings, r.Marks
	}
	return findings, next
}

// memory is the folder of one network. An empty dir remembers nothing.
type memory struct {
	dir    string
	chains map[chainKey]remembered
}

const memorySuffix = ".json"

func loadMemory(dir string, network stmt.NetworkID, now time.Time) (memory, error) {
	m := memory{chains: map[chainKey]remembered{}}
	if dir == "" {
		return m, nil
	}
	m.dir = filepath.Join(dir, network.Short())
	entries, err := os.ReadDir(m.dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return m, err
	}
	for _, e := range entries {
		if !strings.HasSuffix(e.Name(), memorySuffix) {
			continue
		}
		path := filepath.Join(m.dir, e.Name())
		data, err := os.ReadFile(path)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		} else if err != nil {
			return m, err
		}
		if err := m.add(e.Name(), data, now); err != nil {
			return m, usererr.Errorf(api.ExitFailed, "%s, which remembers a node's receipts, is damaged: %w", path, err).
				Hint("to trust that node's present history: rm %s", phrase.ShellWord(path))
		}
	}
	return m, nil
}

func (m memory) add(file string, data []byte, now time.Time) error {
	var key chainKey
	var r remembered
	node, owner, _ := strings.Cut(strings.TrimSuffix(file, memorySuffix), "-")
	err := errors.Join(key.node.UnmarshalText([]byte(node)), key.owner.UnmarshalText([]byte(owner)), json.Unmarshal(data, &r))
	for i := 0; i < len(r.Marks) && err == nil; i++ {
		r.Marks[i].signed, err = receipt.Decode(r.Marks[i].Receipt)
	}
	if err != nil {
		return err
	}
	r.NodeName = clip.Printable(r.NodeName)
	r.Marks = slices.DeleteFunc(r.Marks, func(m mark) bool { return now.Sub(m.signed.End()) > receipt.Retention })
	m.chains[key] = r
	return nil
}

func (m memory) save(key chainKey, r remembered) error {
	if m.dir == "" {
		return nil
	}
	if err := os.MkdirAll(m.dir, 0o700); err != nil {
		return err
	}
	return jsonfile.Write(filepath.Join(m.dir, key.node.String()+"-"+key.owner.String()+memorySuffix), r)
}
