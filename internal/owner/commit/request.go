package commit

import (
	"context"
	"path"
	"time"

	"github.com/formthefog/formation/internal/owner/appinfo"
	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/phrase"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/internal/text/usererr"
)

// Request names the replica whose changes become a pack.
type Request struct {
	Instance api.Instance
	Replica  client.Ref // as Find returns it; it must name a slot if there are several replicas
	Message  string
	// Include lists files and folders that go into the pack even if they look like credentials.
	Include []string
	Reveal  bool // commit a confidential guest, although hosts can read the pack
	NoPause bool // the app keeps running while the changes are read
	// ReadyWithin undoes the commit if a replica runs for so long without becoming ready. 0 means
	// three times the last start-up time, and at least two minutes.
	ReadyWithin time.Duration
}

// Check finds the mistakes that need no swarm. Run calls it too.
func (r Request) Check() error {
	if r.ReadyWithin < 0 {
		return usererr.Errorf(api.ExitUsage, "--ready-within %s is negative", r.ReadyWithin).Hint("for example: --ready-within 5m")
	}
	for _, p := range r.Include {
		if !path.IsAbs(p) {
			return usererr.Errorf(api.ExitUsage, "--include %q is not an absolute path", p).Hint("for example: --include /usr/lib/node_modules")
		}
	}
	return nil
}

// Changes are the differences between a replica's files and its pack.
type Changes struct {
	List           []ChangedFile
	Files, Deleted int
	Bytes          int64
	Warnings       []string
	Private        []string // the paths that become secrets; Files and Bytes do not count them
}

// ChangedFile is one entry of Changes.
type ChangedFile struct {
	Path    string `json:"path"`
	Bytes   int64  `json:"bytes"`
	Deleted bool   `json:"deleted"`
	Secret  bool   `json:"secret"` // it stays out of the pack
}

// Report emits the warnings and the totals.
func (f Changes) Report(ctx context.Context) {
	for _, w := range f.Warnings {
		progress.Warn(ctx, client.KindCommit, "%s", w)
	}
	if len(f.Private) > 0 {
		progress.Warn(ctx, client.KindCommit, "kept out of the pack, because every member can read a pack and they look like credentials: %s; the replicas get them at the same paths, as secrets", appinfo.ListPaths(f.Private))
	}
	progress.Note(ctx, client.KindCommit, "changed: %s, %s; deleted: %d", phrase.Count(f.Files, "file"), phrase.Bytes(uint64(f.Bytes)), f.Deleted)
}
