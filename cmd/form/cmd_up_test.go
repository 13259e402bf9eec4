package main

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/v1"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/grant"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/owner/project/compose"
	"github.com/formthefog/formation/cmd/internal/owner/project/deploy"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/sitepass"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/testing/imagetest"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/p2p"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/formfile"
)

// composeHome is a home in the folder of the project "shop", with the images app:1 and app:2.
type composeHome struct {
	*home
	states sync.Map // a crdt.Claim by instance name; other instances are ready at once
}

func newComposeHome(t *testing.T, protocols ...func(*p2p.Node)) *composeHome {
	h := &composeHome{home: newHome(t)}
	h.daemon.log = "last words\n"
	h.daemon.claims = func(s appspec.Spec) []crdt.Claim {
		c := crdt.Claim{Phase: crdt.ClaimRunning, Ready: true}
		if state, ok := h.states.Load(s.Name); ok {
			c = state.(crdt.Claim)
		}
		c.Node, c.Pack, c.SpecGeneration = stmt.KeyOf(testKey(9)), s.Pack, s.Generation
		return []crdt.Claim{c}
	}
	h.daemon.status = func(_ *crdt.View, s appspec.Spec) (string, string) {
		c := h.daemon.claims(s)[0]
		return map[crdt.ClaimPhase]string{crdt.ClaimRunning: api.StatusSuccess, crdt.ClaimLaunching: api.StatusPending, crdt.ClaimFailed: api.StatusFailure}[c.Phase], c.Reason
	}
	h.daemon.listen(t, protocols...)
	a, _, _ := h.app()
	pack := putPack(t, a.kitDir().Store(), h.owner)
	if err := a.withStore(t.Context(), func(s *store.Store) error {
		return s.SetName(formfile.DefaultFrom, imagetest.Must(s.Pack(t.Context(), pack)).Base, h.owner.Public().(ed25519.PublicKey))
	}); err != nil {
		t.Fatal(err)
	}
	registry := imagetest.NewRegistry()
	t.Cleanup(registry.Close)
	t.Setenv(packer.MirrorsVariable, "*="+registry.Host)
	for _, tag := range []string{"1", "2"} {
		layer := imagetest.Must(imagetest.Layer(imagetest.Program("app", tag)))
		imagetest.Must(registry.Push("library/app:"+tag, imagetest.Must(imagetest.Image(v1.Config{Cmd: []string{"/app"}}, layer))))
	}
	t.Chdir(t.TempDir())
	return h
}

func writeProjectFile(t *testing.T, name, text string) {
	t.Helper()
	must(t, cmp.Or(os.MkdirAll(filepath.Dir(name), 0o755), os.WriteFile(name, []byte(text), 0o644)))
}

func (h *composeHome) setServices(lines ...string) {
	writeProjectFile(h.t, "compose.yaml", "name: shop\nvolumes: {vv: }\nsecrets: {s: {file: s}}\nservices:\n  "+strings.Join(lines, "\n  "))
}

// expect runs a command, and checks its exit code, its stdout and parts of its stderr.
func (h *composeHome) expect(command string, code int, answer string, talk ...string) {
	h.t.Helper()
	got, out, said := h.form(strings.Fields(command + " --timeout 1m")...)
	out = strings.NewReplacer("shop-", "", ":", "", "\n", ", ").Replace(strings.TrimSpace(out))
	if got != code || out != answer || strings.Contains(said, hunter) || slices.ContainsFunc(talk, func(s string) bool { return !strings.Contains(said, s) }) {
		h.t.Errorf("form %s: exit %d, %q; want %d, %q and %q in:\n%s", command, got, out, code, answer, talk, said)
	}
}

// service returns a service's spec, or the zero spec if it has no instance.
func (h *composeHome) service(name string) appspec.Spec {
	for _, s := range h.daemon.View().Instances() {
		if s.Name == "shop-"+name {
			return s
		}
	}
	return appspec.Spec{}
}

const dbService = "db: {image: app:1, volumes: [vv:/data]}"

func TestUpReplacesOnlyChangedServices(t *testing.T) {
	h := newComposeHome(t)
	h.setServices(dbService, "web: {image: app:1, ports: ['8080:80']}")
	h.expect("up -d --public web", 0, "db created, web created", "form forward 8080:80 shop-web")
	db := h.service("db")
	h.setServices(dbService, "web: {image: app:2}")
	h.expect("up -d", 0, "db unchanged, web updated", "no longer public")
	h.setServices(dbService, "web: {image: app:2}", "x: {image: app:1, container_name: cache}")
	h.expect("up -d", 0, "db unchanged, web unchanged, x created")
	h.setServices(dbService, "web: {image: app:2, depends_on: [db]}")
	h.expect("up -d --force-recreate web", 0, "db unchanged, web restarted", "shop-x remains")
	h.expect("up -d db --remove-orphans", 0, "db unchanged, x deleted")
	if now := h.service("db"); now.Generation != db.Generation || now.Replicas != 1 {
		t.Errorf("db should be unchanged: before %+v, after %+v", db, now)
	}
}

func TestUpReplacesAndRemovesSecrets(t *testing.T) {
	h := newComposeHome(t)
	h.setServices("web: {image: app:1, secrets: [s], environment: {A: '" + hunter + "'}}")
	writeProjectFile(t, "s", "one")
	h.expect("up -d", 0, "web created")
	h.expect("up -d", 0, "web unchanged")
	writeProjectFile(t, "s", "two")
	h.expect("up -d", 0, "web updated")
	web := h.service("web")
	if web.Restart != 1 || web.Env["A"] != "" || len(secretReaders(t, h.secret(web.ID, "s"), "two", 1)) != 1 {
		t.Errorf("web after its secret changed: %+v; want one restart and the new value", web)
	}
	h.setServices("web: {image: app:1}")
	h.expect("up -d", 0, "web updated")
	if left := h.daemon.View().Secrets(web.ID); len(left) > 0 {
		t.Errorf("%d secrets remain", len(left))
	}
}

func TestUpDoesNotExposeAProjectThatWasConfidential(t *testing.T) {
	h := newComposeHome(t)
	h.setServices("web: {image: app:1}")
	a, _, _ := h.app()
	memory := grant.Memory{Dir: a.kitDir().Confidential()}
	must(t, memory.Update(stmt.KeyOf(h.owner), strings.Repeat("a", 32), true, func(r *grant.Record) { r.Names, r.Deleted = []string{"shop-web"}, true }))
	h.expect("up -d", api.ExitUsage, "", "shop-web was confidential", "add --confidential")
	must(t, memory.Update(stmt.KeyOf(h.owner), strings.Repeat("a", 32), true, func(r *grant.Record) { r.Names, r.Project = []string{"shop-renamed"}, "shop" }))
	h.expect("up -d", api.ExitUsage, "", "shop-renamed was confidential", "add --confidential")
	h.expect("up -d -p other", 0, "other-web created")
}

func TestAComposeFileCanDemandAConfidentialProject(t *testing.T) {
	h := newComposeHome(t)
	h.setServices("web: {image: app:1}")
	h.expect("up -d", 0, "web created")
	for value, says := range map[string]string{
		"true": "shop-web is ordinary", "locked": "shop-web is ordinary", "perhaps": "use true, false or locked", "[true]": "use true, false or locked",
	} {
		writeProjectFile(t, "compose.override.yaml", "x-formation: {confidential: "+value+"}\n")
		h.expect("up -d", api.ExitUsage, "", says)
	}
}

func TestDownKeepsData(t *testing.T) {
	h := newComposeHome(t)
	writeProjectFile(t, "src/a", "")
	h.setServices(dbService, "dev: {image: app:1, volumes: [./src:/src]}", "web: {image: app:1}")
	h.expect("up -d", 0, "db created, dev created, web created")
	h.expect("down", 0, "db stopped, dev stopped, web deleted")
	h.setServices("db: {image: app:1, volumes: [vv:/moved]}")
	h.expect("up -d", api.ExitUsage, "", "compose.yaml:5: error", "at /data in shop-db")
	h.setServices("db: {image: app:1}")
	h.expect("up -d --remove-orphans", 0, "db started", "/data is no longer a volume")
	h.expect("down", 0, "db stopped", "shop-dev remains")

	// Another laptop has neither the file nor the packs.
	t.Chdir(t.TempDir())
	t.Setenv("HOME", t.TempDir())
	h.expect("down", api.ExitNotFound, "", "-p alone")
	h.expect("down -p shop --volumes", 0, "db deleted, dev deleted", "form restore --deleted "+h.service("db").ID+" --name shop-db")
}

func TestDownKeepsWhatTheFileWouldNotBringBack(t *testing.T) {
	h := newComposeHome(t)
	h.setServices("admin: {image: app:1}", "api: {image: app:1}", "cron: {image: app:1}",
		"web: {image: app:1, ports: [80], x-formation: {domain: web.test}}")
	h.expect("up -d", 0, "admin created, api created, cron created, web created")
	a, _, _ := h.app()
	for name, add := range map[string]func(*appspec.Spec){
		"shop-admin": func(s *appspec.Spec) {
			s.Labels = client.Edits{Set: map[string]string{sitepass.Label: sitepass.Checked}}.ApplyTo(s.Labels)
		},
		"shop-api": func(s *appspec.Spec) { s.Domains = []string{"web.test/api port=80"} },
		"shop-cron": func(s *appspec.Spec) {
			s.Jobs = map[string]appspec.Job{"dump": {Cron: "@daily", Command: []string{"/app"}}}
		},
	} {
		must(t, a.withWholeInstance(t.Context(), name, func(c *client.Client, i api.Instance) error { return edit.Spec(t.Context(), c, i, add) }))
	}
	h.expect("down", 0, "admin stopped, api stopped, cron stopped, web deleted", "keeps its site's password", "keeps the domain web.test/api", "keeps the job dump")
	h.expect("up -d", 0, "admin started, api started, cron started, web created")
	if h.service("admin").Labels[sitepass.Label] == "" || len(h.service("api").Domains) != 1 || len(h.service("cron").Jobs) != 1 {
		t.Errorf("form up has lost an addition: %+v", h.daemon.View().Instances())
	}
	h.expect("down --volumes", 0, "admin deleted, api deleted, cron deleted, web deleted", "starts shop-cron without the job dump")
}

func TestUpGivesASiteItsPasswordBeforeItsFirstStart(t *testing.T) {
	h := newComposeHome(t)
	writeProjectFile(t, "pw", hunter+"-and-more\r\n")
	h.setServices("admin: {image: app:1, ports: [80]}", "web: {image: app:1}")
	h.expect("up -d --site-password pw", api.ExitUsage, "", "SERVICE=FILE")
	h.expect("up -d --site-password amdin=pw", api.ExitUsage, "", `no service "amdin"`)
	h.expect("up -d --site-password admin=pw", 0, "admin created, web created", "shop-admin has a new password")
	h.expect("up -d --site-password admin=pw", 0, "admin unchanged, web unchanged")
	h.expect("up -d", 0, "admin unchanged, web unchanged")
	for service, want := range map[string]bool{"admin": true, "web": false} {
		s := h.service(service)
		hasSecret := slices.ContainsFunc(h.daemon.View().Secrets(s.ID), func(s crdt.Secret) bool { return s.Name == sitepass.SecretName })
		if hasSecret != want || (s.Labels[sitepass.Label] != "") != want {
			t.Errorf("%s has the secret: %t, and the labels %v", service, hasSecret, s.Labels)
		}
	}
	h.setServices("web: {image: app:1}")
	h.expect("up -d --remove-orphans", 0, "web unchanged, admin stopped")
	h.expect("up -d --remove-orphans", 0, "web unchanged")
}

func TestUpAndDownLeaveOtherInstancesAlone(t *testing.T) {
	h := newComposeHome(t)
	h.addInstance(appspec.Spec{Name: "shop-web"})
	h.addInstance(appspec.Spec{Name: "shop-clone", Env: map[string]string{appinfo.ProjectVariable: "shop", appinfo.ServiceVariable: "db"}})
	h.addInstance(appspec.Spec{Name: "shop-a-b", Env: map[string]string{appinfo.ProjectVariable: "shop-a", appinfo.ServiceVariable: "b"}})
	for _, name := range []string{"web", "clone", "a-b"} {
		h.setServices(dbService, name+": {image: app:1}")
		h.expect("up -d", api.ExitUsage, "", "does not belong to the project")
	}
	h.expect("down -p shop --volumes", 0, "")
}

func TestUpShipsNothingIfOneServiceCannotRun(t *testing.T) {
	h := newComposeHome(t)
	h.setServices(dbService, "web: {image: app:3}")
	h.expect("up -d", api.ExitNotFound, "", "compose.yaml:6: error")
	h.expect("up -d wbe", api.ExitUsage, "", "it has db, web")
	h.expect("up -d --pull often", api.ExitUsage, "", "--pull")
	h.expect("up -d db --public db", api.ExitUsage, "", "no port to make public")
	if h.service("db").ID != "" {
		t.Error("db was shipped although form up failed")
	}
	t.Setenv("FORM_API", "unix://"+filepath.Join(h.dir, "none"))
	code, out, talk := h.formWithStdin("services: {web: {image: app:3, pid: host, init: true}}", "up", "-f", "-", "--dry-run", "--json")
	var answer struct{ Services, Findings []any }
	if err := json.Unmarshal([]byte(out), &answer); err != nil || code != api.ExitUsage || len(answer.Services) != 1 || len(answer.Findings) != 2 {
		t.Errorf("--dry-run: exit %d, %v\n%s%s", code, err, out, talk)
	}
}

func TestUpWaitsForEachCondition(t *testing.T) {
	h := newComposeHome(t)
	after := func(name, other, condition string) string {
		return name + ": {image: app:1, depends_on: {" + other + ": {condition: service_" + condition + "}}}"
	}
	h.setServices(dbService, "job: {image: app:1}", after("a", "db", "started"), after("b", "db", "healthy"), after("c", "job", "completed_successfully"))
	h.states.Store("shop-db", crdt.Claim{Phase: crdt.ClaimLaunching, Reason: "waiting: health check exited with code 1"})
	ctx, ended := context.WithCancel(t.Context())
	go func() {
		defer ended()
		h.expect("up -d", 0, "a created, b created, c created, db created, job created")
	}()
	awaitOnly := func(shipped, waiting string) {
		testwait.Until(t, 2*time.Minute, shipped+" and job to be shipped, or form up to end", func() bool {
			return ctx.Err() != nil || h.service(shipped).ID != "" && h.service("job").ID != ""
		})
		if err := ctx.Err(); err != nil || h.service(waiting).ID != "" {
			t.Errorf("want %s shipped and %s waiting: %v", shipped, waiting, err)
		}
	}
	awaitOnly("a", "b")
	h.states.Delete("shop-db")
	awaitOnly("b", "c")
	h.states.Store("shop-job", crdt.Claim{Phase: crdt.ClaimRunning, Ready: true, Reason: "entrypoint exited with code 0"})
	<-ctx.Done()
}

func TestUpExplainsAFailedDependency(t *testing.T) {
	h := newComposeHome(t)
	h.states.Store("shop-db", crdt.Claim{Phase: crdt.ClaimFailed, Reason: "entrypoint exited with code 3"})
	h.setServices(dbService, "web: {image: app:1, depends_on: [db]}", "x: {image: app:1}")
	h.expect("up -d", api.ExitFailed, "db created, web skipped, x created", "db: entrypoint exited with code 3", "| last words", "depends on db", "form logs shop-db")
	h.setServices(dbService, "web: {image: app:1, depends_on: {db: {condition: service_healthy, required: false}}}")
	h.expect("up -d", 0, "db unchanged, web created", "db, which is not required")
}

func TestFailedMigrationRunsAgainOnlyWithTheNextUp(t *testing.T) {
	h := newComposeHome(t)
	h.states.Store("shop-job", crdt.Claim{Phase: crdt.ClaimFailed, Reason: "entrypoint exited with code 3", StartedAt: 1})
	h.setServices("job: {image: app:1}", "web: {image: app:1, depends_on: {job: {condition: service_completed_successfully}}}")
	h.expect("up -d", api.ExitFailed, "job created, web skipped", "run form up to try again")
	h.expect("up -d", api.ExitFailed, "job restarted, web skipped")
	h.expect("logs shop-job", 0, "last words")
}

func TestProjectsThatDifferByAnUnderscoreAreTwo(t *testing.T) {
	h := newComposeHome(t)
	h.setServices(dbService)
	h.expect("up -d -p a_b", 0, "a-b-db created")
	h.expect("up -d -p a-b", api.ExitUsage, "", "does not belong to the project a-b")
	h.expect("down -v -p a-b", 0, "")
	h.expect("down -v -p a_b", 0, "a-b-db deleted")
}

// The app crashes once, and is ready after its restart.
func TestUpRecognisesEveryKindOfCrash(t *testing.T) {
	h := newComposeHome(t)
	crashes := map[string]codes.Why{
		"entrypoint exited with code 3":                  {}, // a claim omits the code that its text implies
		"entrypoint was killed by signal 11":             {},
		"entrypoint could not start: /app: no such file": {},
		"words that no version has used":                 {Code: codes.Killed, ExitCode: 139},
	}
	var services, answer, warnings []string
	for n, reason := range slices.Sorted(maps.Keys(crashes)) {
		claim, name := crdt.Claim{Phase: crdt.ClaimLaunching}, fmt.Sprint("s", n)
		claim.SetReason(crashes[reason].Or(reason), reason)
		h.states.Store("shop-"+name, claim)
		services, answer = append(services, name+": {image: app:1, restart: always}"), append(answer, "shop-"+name)
		warnings = append(warnings, name+" failed at first and was restarted, so its set-up may be incomplete: "+reason)
	}
	h.setServices(services...)
	var mu sync.Mutex
	var crashed []string
	ctx := progress.WithObserver(t.Context(), func(e progress.Event) {
		name, _, _ := strings.Cut(e.Text, ":")
		mu.Lock()
		defer mu.Unlock()
		switch e.Kind {
		case client.KindWait: // form has seen the crash
			h.states.Delete(name)
		case deploy.KindCrash:
			crashed = append(crashed, strings.Split(e.Text, "\n")[0])
		}
	})
	if _, err := h.planUp(deploy.UpRequest{}).Apply(ctx); err != nil {
		t.Fatal(err)
	}
	slices.Sort(crashed)
	if !slices.Equal(crashed, warnings) {
		t.Errorf("got the warnings %q, want %q", crashed, warnings)
	}

	for n, reason := range slices.Sorted(maps.Keys(crashes)) {
		claim := crdt.Claim{Phase: crdt.ClaimLaunching}
		claim.SetReason(crashes[reason].Or(reason), reason)
		h.states.Store(answer[n], claim)
		h.setServices(fmt.Sprintf("s%d: {image: app:1}", n), fmt.Sprintf("web: {image: app:1, depends_on: {s%d: {condition: service_completed_successfully}}}", n))
		h.expect("up -d", api.ExitFailed, fmt.Sprintf("s%d updated, web skipped", n), reason, "run form up to try again")
	}
}

func (h *composeHome) planUp(r deploy.UpRequest) *deploy.Plan {
	h.t.Helper()
	_, c, _ := h.app()
	r.Project = imagetest.Must(deploy.Load(h.t.Context(), compose.Options{}))
	p, err := deploy.PlanUp(h.t.Context(), c, r)
	must(h.t, err)
	return p
}

// A restore may create a service's instance while form up builds or sends its pack.
func TestUpUpdatesAnInstanceThatAppearsMeanwhile(t *testing.T) {
	for _, moment := range []progress.Type{progress.TypeNote, progress.TypeStart} {
		t.Run(string(moment), func(t *testing.T) {
			h := newComposeHome(t)
			h.setServices("x: {image: app:1}")
			other := h.planUp(deploy.UpRequest{})
			var created atomic.Bool
			ctx := progress.WithObserver(t.Context(), func(e progress.Event) {
				// A note comes from the planning, and this step from the start of Apply.
				if e.Type == moment && (moment == progress.TypeNote || e.Text == "starting shop") && !created.Swap(true) {
					_, err := other.Apply(t.Context())
					must(t, err)
				}
			})
			_, c, _ := h.app()
			done, _, err := deploy.Up(ctx, c, deploy.UpRequest{Project: imagetest.Must(deploy.Load(t.Context(), compose.Options{}))})
			if got := fmt.Sprint(done.Changes); err != nil || !created.Load() || got != "[shop-x: unchanged]" {
				t.Errorf("the other command ran: %v; up returned %s, %v", created.Load(), got, err)
			}
		})
	}
}

func TestUpDoesWhatItsPlanSays(t *testing.T) {
	h := newComposeHome(t)
	const web = "web: {image: app:1, ports: ['90:90', '80:80', '53:53/udp'], environment: {A: %s}}"
	for _, step := range []struct {
		services []string
		request  deploy.UpRequest
		want     string
	}{
		{[]string{dbService, fmt.Sprintf(web, "a"), "x: {image: app:1}"}, deploy.UpRequest{}, "[shop-db: created shop-web: created shop-x: created]"},
		{[]string{dbService, fmt.Sprintf(web, "a"), "x: {image: app:2}"}, deploy.UpRequest{Recreate: true, Only: []string{"db"}}, "[shop-db: restarted shop-web: unchanged shop-x: updated]"},
		{[]string{fmt.Sprintf(web, "b")}, deploy.UpRequest{RemoveOrphans: true}, "[shop-web: updated shop-db: stopped shop-x: deleted]"},
		{[]string{dbService, "web: {image: app:1, scale: 0}", "y: {image: app:1, scale: 0}"}, deploy.UpRequest{}, "[shop-db: started shop-web: stopped shop-y: skipped]"},
	} {
		h.setServices(step.services...)
		before := len(h.daemon.OwnerStatements(stmt.KeyOf(h.owner)))
		p := h.planUp(step.request)
		if got := fmt.Sprint(p.Changes); got != step.want || len(h.daemon.OwnerStatements(stmt.KeyOf(h.owner))) != before {
			t.Errorf("planned %s, want %s and no statement", got, step.want)
		}
		if done, err := p.Apply(t.Context()); err != nil || fmt.Sprint(done.Changes) != step.want {
			t.Errorf("did %v, %v; want %s", done.Changes, err, step.want)
		}
		if _, err := p.Apply(t.Context()); err == nil {
			t.Error("the plan was applied twice")
		}
	}
}

func TestOldPlanDeletesNoData(t *testing.T) {
	h := newComposeHome(t)
	h.setServices("db: {image: app:1}")
	h.expect("up -d", 0, "db created")
	_, c, _ := h.app()
	down, err := deploy.PlanDown(t.Context(), c, deploy.DownRequest{Project: &compose.Project{Name: "shop", DockerName: "shop"}, All: true})
	must(t, err)
	h.setServices(dbService)
	h.expect("up -d", 0, "db updated")
	if err := down.Apply(t.Context()); !errors.Is(err, edit.ErrStalePlan) || h.service("db").ID == "" {
		t.Errorf("applying %v after db got a volume: %v", down.Changes, err)
	}
}

func TestAttachedUpShowsEachLineOnceAndEndsWithItsServices(t *testing.T) {
	h := newComposeHome(t)
	must(t, h.daemon.SetNode(t.Context(), crdt.Node{Addrs: h.daemon.addrs}))
	h.setServices("web: {image: app:1}")
	r, w := io.Pipe()
	var talk bytes.Buffer
	code := make(chan int, 1)
	go func() {
		defer w.Close()
		code <- run([]string{"up", "--timeout", "1m"}, strings.NewReader(""), w, &talk)
	}()
	var lines []string
	for out := bufio.NewScanner(r); out.Scan(); {
		if lines = append(lines, out.Text()); len(lines) == 2 {
			h.expect("down", 0, "web deleted")
		}
	}
	if exit := <-code; exit != 0 || !slices.Equal(lines, []string{"shop-web: created", "web | last words"}) || !strings.Contains(talk.String(), "all services have ended") {
		t.Errorf("exit %d, %q, and:\n%s", exit, lines, &talk)
	}
}

func TestUpGivesTheRemedyForTheQuota(t *testing.T) {
	h := newComposeHome(t)
	h.setServices(dbService)
	h.states.Store("shop-db", crdt.Claim{Phase: crdt.ClaimFailed, Reason: "replica 0 is over its owner's quota: 1 CPU allowed"})
	code, _, talk := h.form("up", "-d", "--timeout", "1m")
	if code != api.ExitFailed || !strings.Contains(talk, edit.QuotaRemedy.String()) || strings.Contains(talk, "form stop") {
		t.Errorf("exit %d: %s", code, talk)
	}
}

// Without the kit, the command could act on another owner's instance of that name.
func TestFindingsAndFixesNameTheKit(t *testing.T) {
	h := newComposeHome(t)
	h.setServices("web: {image: app:1, pull_refresh_after: 1h}")
	h.expect("--config "+h.dir+" up -d", 0, "web created", "use form --config "+h.dir+" up --pull always")
	empty := t.TempDir()
	t.Setenv("FORM_KEY_FILE", filepath.Join(empty, "missing.key"))
	if _, out, _ := h.form("--config", empty, "doctor"); !strings.Contains(out, "fix: form --config "+empty+" kit init") {
		t.Errorf("form doctor:\n%s", out)
	}
}
