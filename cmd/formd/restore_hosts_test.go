package main

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/api"
	verbs "github.com/formthefog/formation/cmd/internal/client"
	"github.com/formthefog/formation/cmd/internal/history"
	"github.com/formthefog/formation/internal/testwait"
)

func TestARestoreNeitherDropsNorIgnoresHosts(t *testing.T) {
	r := newDataRig(t)
	r.shipWithRows(verbs.Settings{On: hostsOf(r.procs...)})
	before, file := r.instance("db"), r.backUp(false)
	wantRefusal := func(err error, hint string) {
		t.Helper()
		if err == nil {
			t.Fatalf("the restore succeeds, want the hint %q", hint)
		}
		if text, hints, code := verbs.Explain(err); code != api.ExitUsage || !strings.Contains(strings.Join(hints, "\n"), hint) {
			t.Fatalf("exit %d: %s %q, want the hint %q", code, text, hints, hint)
		}
	}
	_, err := r.restore(r.ctx, file, verbs.RestoreTarget{On: hostsOf(r.procs[1])})
	wantRefusal(err, "form manage update db --on "+r.procs[1].key.String())
	_, err = r.restore(r.ctx, file, verbs.RestoreTarget{On: hostsOf(r.procs...)})
	r.must(err)

	r.remove("db")
	testwait.Until(t, time.Minute, "the event of the deletion", func() bool {
		return slices.ContainsFunc(r.c.RecentEvents(r.ctx, api.HistoryOptions{Instance: before.ID}), func(e history.PastEvent) bool { return e.Kind == kindDeleted })
	})
	db, own := verbs.Ref{Name: "db", Slot: -1}, r.cfg.Store
	r.cfg.Store = &verbs.Store{Dir: t.TempDir()} // another laptop
	r.dial()
	_, err = r.c.RestoreDeleted(r.ctx, db, verbs.RestoreTarget{})
	wantRefusal(err, "--on "+before.Spec.Operators[0].String()+","+before.Spec.Operators[1].String())

	r.cfg.Store = own
	r.dial()
	_, err = r.c.RestoreDeleted(r.ctx, db, verbs.RestoreTarget{})
	r.must(err)
	if r.hasRows("db", 5); !slices.Equal(r.instance("db").Spec.Operators, before.Spec.Operators) {
		t.Errorf("db has the hosts %v, and had %v", r.instance("db").Spec.Operators, before.Spec.Operators)
	}
}
