package main

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/logs"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	verbs "github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/backups"
	"github.com/formthefog/formation/cmd/internal/owner/data/restore"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/internal/testing/testwait"
)

func TestARestoreNeitherDropsNorIgnoresHosts(t *testing.T) {
	r := newDataRig(t)
	r.shipWithRows(ship.Settings{On: hostsOf(r.procs...)})
	before, file := r.instance("db"), r.backUp(false)
	wantRefusal := func(err error, hint string) {
		t.Helper()
		if err == nil {
			t.Fatalf("the restore succeeds, want the hint %q", hint)
		}
		if text, hints, code := verbs.Explain(err); code != api.ExitUsage || !strings.Contains(advice.Join(hints, "\n").String(), hint) {
			t.Fatalf("exit %d: %s %q, want the hint %q", code, text, hints, hint)
		}
	}
	_, err := r.restore(r.ctx, file, restore.Target{On: hostsOf(r.procs[1])})
	wantRefusal(err, "form update db --on "+r.procs[1].key.String())
	_, err = r.restore(r.ctx, file, restore.Target{On: hostsOf(r.procs...)})
	r.must(err)

	r.remove("db")
	r.cfg.Store = &verbs.Store{Dir: t.TempDir()} // another laptop
	r.dial()
	_, err = restore.Deleted(r.ctx, r.c, verbs.Ref{Name: "db", Slot: -1}, restore.Target{})
	r.must(err)
	r.hasRows("db", 5)
	if !slices.Equal(r.instance("db").Spec.Operators, before.Spec.Operators) {
		t.Errorf("db has the hosts %v, and had %v", r.instance("db").Spec.Operators, before.Spec.Operators)
	}

	ofRestored := api.HistoryOptions{Instance: r.instance("db").ID}
	testwait.Until(t, time.Minute, "the history to have the instance", func() bool {
		return slices.ContainsFunc(logs.RecentEvents(r.ctx, r.c, ofRestored), func(e history.PastEvent) bool { return e.Slot < 0 })
	})
	r.removeWithoutRecord("db")
	testwait.Until(t, time.Minute, "the event of the deletion", func() bool {
		return slices.ContainsFunc(logs.RecentEvents(r.ctx, r.c, ofRestored), func(e history.PastEvent) bool { return e.Kind == "instance-deleted" })
	})
	_, err = restore.Deleted(r.ctx, r.c, verbs.Ref{Name: "db", Slot: -1}, restore.Target{})
	wantRefusal(err, "if they are right, run the command with --on ")
}

// removeWithoutRecord deletes an instance without a record.
func (r *dataRig) removeWithoutRecord(name string) {
	id := r.instance(name).ID
	au, err := r.c.LoadAuthor(r.ctx)
	r.must(err)
	raws, err := au.Delete(id)
	r.must(err)
	_, err = r.c.API().Submit(r.ctx, raws)
	r.must(err)
}

func TestDeletedAppReturnsWholeOnAnotherLaptop(t *testing.T) {
	t.Parallel()
	r := newBackupRig(t)
	r.must(edit.Spec(r.ctx, r.c, r.shipService("web", 1), func(s *appspec.Spec) { s.Env[names.ServicesVariable] = "web:web,php" }))
	for _, app := range []struct{ name, asked string }{{"db", "db"}, {"blog-web", "blog-php"}} {
		r.addPolicy(r.instance(app.name))
		_, err := backups.SetSchedule(r.ctx, r.c, r.instance(app.name), nightly)
		r.must(err)
		r.remove(app.name)
		r.cfg.Store = &verbs.Store{Dir: t.TempDir()}
		r.dial()
		_, err = restore.Deleted(r.ctx, r.c, verbs.Ref{Name: app.asked, Slot: -1}, restore.Target{})
		r.must(err)
		r.hasPolicy(app.name)
		r.must(edit.Spec(r.ctx, r.c, r.instance(app.name), func(s *appspec.Spec) { s.Domains = nil })) // the next app uses the same
	}
	r.hasRows("db", 5)
	if r.variablesOf("db")["MODE"] != "live" || !slices.Contains(r.secretsOf("db"), "PASSWORD=tulip") {
		t.Errorf("db has the variables %v and the secrets %q", r.variablesOf("db"), r.secretsOf("db"))
	}
}
