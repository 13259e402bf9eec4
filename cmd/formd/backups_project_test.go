package main

import (
	"context"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/secrets"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	verbs "github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/backups"
	"github.com/formthefog/formation/cmd/internal/owner/data/restore"
	"github.com/formthefog/formation/cmd/internal/owner/project/projectbackup"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/place"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/series"
	"github.com/formthefog/formation/cmd/internal/protocol/jobspec"
	"github.com/formthefog/formation/cmd/internal/protocol/sitepass"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
)

// shipService runs a service of the project blog. Only db has a volume.
func (r *dataRig) shipService(name string, replicas int, needs ...string) api.Instance {
	r.t.Helper()
	pack := r.packWith(map[string]string{"db": "/data"}[name])
	env := verbs.Edits{Set: map[string]string{appinfo.ProjectVariable: "blog", appinfo.ServiceVariable: name}}
	shipped, err := ship.Run(r.ctx, r.c, ship.Request{Pack: pack, Name: "blog-" + name, Replicas: replicas, Env: env, Needs: needs})
	r.must(err)
	r.must(await.Ready(r.ctx, r.c, shipped.ID, await.Release{Pack: pack.String()}))
	return r.instance("blog-" + name)
}

// addPolicy gives an instance a password, a domain and a job.
func (r *dataRig) addPolicy(i api.Instance) {
	_, err := secrets.SetSitePassword(r.ctx, r.c, i, secrets.SitePassword{Password: "tulip-field-42"})
	r.must(err)
	r.must(edit.Spec(r.ctx, r.c, i, func(s *appspec.Spec) {
		s.Domains = []string{"old.test port=80"}
		jobspec.Replace(s, map[string]appspec.Job{"tidy": {Cron: "@daily", Command: []string{"true"}}})
	}))
}

// hasPolicy fails unless an instance has all of addPolicy, and a schedule of backups.
func (r *dataRig) hasPolicy(name string) {
	r.t.Helper()
	i := r.instance(name)
	au, err := r.c.LoadAuthor(r.ctx)
	r.must(err)
	schedule, err := backups.LoadSchedule(r.ctx, r.c, i)
	r.must(err)
	s, _ := verbs.FindSpec(au, i.ID)
	hasPassword := slices.ContainsFunc(au.Secrets(i.ID), func(s crdt.Secret) bool { return s.Name == sitepass.SecretName })
	if !hasPassword || s.Labels[sitepass.Label] == "" || len(s.Domains) != 1 || len(s.Jobs) != 1 || s.JobsPaused || schedule.Place.To != "nightly" {
		r.t.Fatalf("%s has a password: %v, backups in %q, and the spec %+v", name, hasPassword, schedule.Place.To, s)
	}
}

var nightly = backups.ScheduleRequest{Place: place.Address{To: "nightly"}, SameDisk: true}

func TestBackupProtectsTheInstanceThatTookItsName(t *testing.T) {
	t.Parallel()
	nas := t.TempDir()
	r := newBackupRig(t, "--backup-dir", nas)
	r.addPolicy(r.instance("db"))
	_, err := backups.SetSchedule(r.ctx, r.c, r.instance("db"), nightly)
	r.must(err)
	r.write("db", 7)
	good, withoutPassword := r.backUpNow(), r.backUp(true)
	r.must(ship.Update(r.ctx, r.c, r.instance("db"), ship.Settings{On: hostsOf(r.procs...)}))
	withHosts := r.backUp(false)

	r.newNetwork("--backup-dir", nas)
	r.pack = r.packWith("/data")
	r.shipWithRows(ship.Settings{})
	for why, file := range map[string][]byte{"had a password": withoutPassword, "only for the hosts": withHosts} {
		if _, err := r.restore(r.ctx, file, restore.Target{}); err == nil || !strings.Contains(err.Error(), why) {
			t.Errorf("want a refusal with %q: %v", why, err)
		}
	}
	r.hasRows("db", 5)
	_, err = backups.SetSchedule(r.ctx, r.c, r.instance("db"), backups.ScheduleRequest{Place: nightly.Place, Keep: series.Keep{Last: 1}})
	r.must(err)
	r.backUpNow()
	if b, err := r.listBackups().Newest(""); err == nil && b.ID != good {
		t.Fatalf("backup %s of the new instance hides %s", b.ID, good)
	}
	r.must(r.restoreScheduled(r.listBackups(), good))
	r.hasRows("db", 7)
	r.hasPolicy("db")

	r.must(secrets.RemoveSitePassword(r.ctx, r.c, r.instance("db")))
	r.must(r.restoreScheduled(r.listBackups(), ""))
	r.hasRows("db", 7)
	if r.instance("db").Spec.Labels[sitepass.Label] != "" {
		t.Error("the instance's own backup has brought its password back")
	}
}

func TestProjectReturnsInANewNetwork(t *testing.T) {
	t.Parallel()
	nas := t.TempDir()
	r := newBackupRig(t, "--backup-dir", nas) // its instance is no part of the project
	r.shipService("db", 1)
	r.write("blog-db", 9)
	r.addPolicy(r.shipService("app", 1, "blog-db"))
	project, err := projectbackup.Load(r.ctx, r.c, "blog")
	r.must(err)
	_, err = project.Set(r.ctx, nightly)
	r.must(err)
	r.shipService("api", 2, "blog-app")
	r.must(projectbackup.Extend(r.ctx, r.c, "blog"))
	for _, name := range []string{"blog-db", "blog-app", "blog-api"} {
		_, err := backups.RunNow(r.ctx, r.c, r.instance(name), -1, false)
		r.must(err)
	}

	r.newNetwork("--backup-dir", nas)
	restore := func(ctx context.Context) ([]projectbackup.Outcome, error) {
		l, err := backups.ListIn(ctx, place.Address{To: filepath.Join(nas, "nightly")}, r.key)
		r.must(err)
		defer l.Close()
		p, err := projectbackup.PlanRestore(ctx, r.c, projectbackup.RestoreRequest{Project: "blog", From: l})
		r.must(err)
		defer func() { r.must(p.Close()) }()
		return p.Apply(ctx)
	}
	ctx, interrupt := context.WithCancel(r.ctx)
	defer interrupt()
	done, err := restore(progress.WithObserver(ctx, func(e progress.Event) {
		if strings.HasPrefix(e.Text, "blog-app starts its app once") {
			interrupt()
		}
	}))
	if _, apiErr := r.find("blog-api"); err == nil || apiErr == nil || len(done) != 1 {
		t.Fatalf("only blog-db should precede blog-app: %v, %v", done, err)
	}
	r.hasRows("blog-db", 9)
	r.write("blog-db", 11)
	done, err = restore(r.ctx)
	r.must(err)
	if len(done) != 3 {
		t.Fatalf("want three services: %v", done)
	}
	r.hasRows("blog-db", 11)
	r.hasPolicy("blog-app")
	if i := r.instance("blog-api"); i.Desired.Replicas != 2 || i.Spec.Backups == (api.BackupSchedule{}) {
		t.Errorf("the service without data is %+v", i)
	}
}
