package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// A node that cannot write its lease votes reports that everywhere and offers no disk meanwhile.
func TestUnwritableVotesAreReported(t *testing.T) {
	t.Parallel()
	p := newProc(t).start()
	dir := filepath.Join(p.dir, "data", "leases")
	told := func(writable float64, state, event string) error {
		if got := p.metrics()["formd_state_log_writable"]; got != writable {
			return fmt.Errorf("formd_state_log_writable is %v", got)
		}
		checks, err := p.local.Doctor(t.Context())
		if err != nil {
			return err
		}
		if i := slices.IndexFunc(checks, func(c api.Check) bool { return c.Name == "votes" && c.State == "fail" }); (i >= 0) != (state == "fail") {
			return fmt.Errorf("doctor says %+v", checks)
		}
		var past []string
		if err := p.local.History(t.Context(), api.HistoryOptions{}, func(e history.PastEvent) error { past = append(past, e.Text); return nil }); err != nil {
			return err
		}
		if last := past[len(past)-1]; !strings.Contains(last, event) {
			return fmt.Errorf("history ends with %q", last)
		}
		nodes, err := p.local.Nodes(t.Context())
		if err != nil || len(nodes) != 1 || nodelabel.Unwritable(nodes[0].Labels) != (writable == 0) || (nodes[0].Disk == 0) != (writable == 0) {
			return errors.Join(err, fmt.Errorf("nodes: %+v", nodes))
		}
		return nil
	}
	if err := os.Rename(dir, dir+".away"); err != nil {
		t.Fatal(err)
	}
	testwait.UntilNil(t, 2*time.Minute, "the node reports that it cannot write its votes", func() error { return told(0, "fail", "cannot write its lease votes") })
	if err := os.Rename(dir+".away", dir); err != nil {
		t.Fatal(err)
	}
	testwait.UntilNil(t, 2*time.Minute, "the node reports that it can write its votes again", func() error { return told(1, "ok", "can write its lease votes again") })
}
