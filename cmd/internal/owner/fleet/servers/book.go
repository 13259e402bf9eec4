package servers

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/fleet/rootshell"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/whole"
)

// Book is the path of the file that remembers each node's server.
type Book string

type bookEntry struct {
	Node stmt.Key         `json:"node"`
	Name string           `json:"name"`
	SSH  rootshell.Target `json:"ssh"`
}

func (b Book) load() (entries []bookEntry, err error) {
	text, err := os.ReadFile(string(b))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	if err := json.Unmarshal(text, &entries); err != nil {
		return nil, usererr.Errorf(api.ExitFailed, "%s is damaged: %w", b, err).Hint("delete it; {form node rm} then needs --ssh")
	}
	return entries, nil
}

// replace removes the entry of a node, and adds others.
func (b Book) replace(node stmt.Key, with ...bookEntry) error {
	entries, err := b.load()
	if err != nil {
		return err
	}
	entries = append(slices.DeleteFunc(entries, func(e bookEntry) bool { return e.Node == node }), with...)
	text, err := json.MarshalIndent(entries, "", "  ")
	if err = errors.Join(err, os.MkdirAll(filepath.Dir(string(b)), 0o700)); err != nil {
		return err
	}
	return whole.Write(string(b), append(text, '\n'), 0o600)
}
