package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/kit"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/store"
)

// aiAgentKit is the file that makes a kit an AI agent's.
type aiAgentKit struct {
	Key     stmt.Key    `json:"key"`
	Person  stmt.Key    `json:"person"`  // the owner who has made the kit; a limited key acts for this owner
	MadeBy  string      `json:"made_by"` // the folder of that owner's kit
	Sandbox bool        `json:"sandbox"` // the key is an owner of its own
	May     crdt.Scopes `json:"may"`     // as of the last form mcp init; the swarm has the present ones
	Peers   []string    `json:"peers"`
	Dir     string      `json:"dir,omitempty"` // the last --dir
}

func aiAgentFile(d kit.Dir) string { return filepath.Join(d.Config, "agent.json") }

// loadAIAgent returns nil if d is not an AI agent's kit.
func loadAIAgent(d kit.Dir) (*aiAgentKit, error) {
	text, err := readSmallFile(aiAgentFile(d))
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	var agent aiAgentKit
	if err = json.Unmarshal(text, &agent); err == nil && (agent.Key.IsZero() || agent.Person.IsZero() || len(agent.Peers) == 0) {
		err = errors.New("it lacks a key or the addresses of nodes")
	}
	if err != nil {
		return nil, usererr.Errorf(api.ExitUsage, "%s is damaged: %w", aiAgentFile(d), err).Hint("delete that file, and repeat {form mcp init}")
	}
	return &agent, nil
}

func (agent *aiAgentKit) save(d kit.Dir) error {
	text, err := json.MarshalIndent(agent, "", "  ")
	if err != nil {
		return fmt.Errorf("encode %s: %w", aiAgentFile(d), err)
	}
	return kit.WriteFile(aiAgentFile(d), append(text, '\n'))
}

// personsVariables would give an AI agent's kit the person's key, or a node's socket.
var personsVariables = []string{"FORM_API", "FORM_PEER", "FORM_TICKET", "FORM_OWNER", "FORM_KEY_FILE", "FORM_PASSWORD", "FORM_PASSWORD_FILE", "PASSWORD"}

// withAIAgentKit returns getenv, changed for an AI agent's kit. Every command with such a kit connects as a peer
// with the kit's key, and has its own packs and cache, whatever environment it inherits.
func (a *app) withAIAgentKit(getenv func(string) string) func(string) string {
	return func(name string) string {
		if name != "XDG_DATA_HOME" && name != "XDG_CACHE_HOME" && !slices.Contains(personsVariables, name) {
			return getenv(name)
		}
		dir := kit.DefaultDir(cmp.Or(a.flags.config, getenv("FORM_CONFIG")), getenv)
		agent, err := loadAIAgent(dir)
		switch {
		case agent == nil || err != nil: // form mcp reports the error, and does not start
			return getenv(name)
		case name == "XDG_DATA_HOME":
			return agent.folderIn(dir.Data)
		case name == "XDG_CACHE_HOME":
			return agent.folderIn(dir.Cache)
		case name == "FORM_PEER":
			return strings.Join(agent.Peers, " ")
		case name == "FORM_OWNER" && !agent.Sandbox:
			return agent.Person.String()
		}
		return ""
	}
}

// folderIn returns what an AI agent's kit uses as its XDG folder, within form's data or cache folder.
func (agent *aiAgentKit) folderIn(parent string) string {
	return filepath.Join(parent, "agents", agent.Key.String())
}

// copyBases gives an AI agent the person's bases, so that both build the same files from one source. The AI agent
// has a store of its own, because it could ship and read any pack in the person's.
func (a *app) copyBases(ctx context.Context, agent *aiAgentKit) error {
	dir := kit.Dir{Data: filepath.Join(agent.folderIn(a.kitDir().Data), "form")}
	agents := &client.Store{Dir: dir.Store(), Logger: a.logger()}
	return a.withStore(ctx, func(from *store.Store) error {
		names, err := from.Names()
		if err != nil {
			return err
		}
		return agents.Use(ctx, func(to *store.Store) error {
			for _, n := range names {
				if err := copyBase(ctx, from, to, n); err != nil {
					return fmt.Errorf("copy base %s for the agent: %w", n.Name, err)
				}
			}
			return nil
		})
	})
}

func copyBase(ctx context.Context, from, to *store.Store, n store.Name) error {
	if whole, err := from.Complete(ctx, n.CID); err != nil || !whole {
		return err // the AI agent fetches it, as the person would
	}
	whole, err := to.Complete(ctx, n.CID)
	if err == nil && !whole {
		step := progress.Start(ctx, packer.KindBase, "copying base "+n.Name)
		defer step.Done()
		r, w := io.Pipe()
		var exporting sync.WaitGroup
		exporting.Go(func() { w.CloseWithError(from.Export(ctx, n.CID, w)) })
		_, err = to.Import(ctx, r)
		r.CloseWithError(err)
		exporting.Wait()
	}
	if err != nil {
		return err
	}
	return to.SetName(n.Name, n.CID, n.Publisher)
}
