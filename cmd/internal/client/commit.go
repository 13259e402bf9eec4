package client

import (
	"context"
	"time"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/phrase"
	"github.com/formthefog/formation/cmd/internal/progress"
	"github.com/formthefog/formation/cmd/internal/usererr"
)

// KindCommit marks the events about a commit's files and its rollout.
const KindCommit progress.Kind = "commit"

// CommitRequest names the replica whose changes become a pack.
type CommitRequest struct {
	Instance api.Instance
	Replica  Ref // as Find returns it; it must name a slot if there are several replicas
	Message  string
	NoPause  bool // the app keeps running while the changes are read
	// ReadyWithin undoes the commit if a replica runs for so long without becoming ready. 0 means
	// three times the last start-up time, and at least two minutes.
	ReadyWithin time.Duration
}

// Check finds the mistakes that need no swarm. Commit calls it too.
func (r CommitRequest) Check() error {
	if r.ReadyWithin < 0 {
		return usererr.Errorf(api.ExitUsage, "--ready-within %s is negative", r.ReadyWithin).Hint("for example: --ready-within 5m")
	}
	return nil
}

// Changes are the differences between a replica's files and its pack.
type Changes struct {
	List           []ChangedFile
	Files, Deleted int
	Bytes          int64
	Warnings       []string
}

// ChangedFile is one entry of Changes.
type ChangedFile struct {
	Path    string `json:"path"`
	Bytes   int64  `json:"bytes"`
	Deleted bool   `json:"deleted"`
}

// Report emits the warnings and the totals.
func (f Changes) Report(ctx context.Context) {
	for _, w := range f.Warnings {
		progress.Warn(ctx, KindCommit, "%s", w)
	}
	progress.Note(ctx, KindCommit, "changed: %s, %s; deleted: %d", phrase.Count(f.Files, "file"), phrase.Bytes(uint64(f.Bytes)), f.Deleted)
}
