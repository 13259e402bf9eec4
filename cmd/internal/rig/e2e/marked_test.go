//go:build e2e

package e2e

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/kit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/swarm"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/keystore"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/store"
)

const markedJob = "report"

// The app has only halves of what it prints, so that each marker has one place.
const markedScript = `# %s
[ -z "$CRASH" ] || { echo %s; exit 1; }
echo %s
echo %s > /data/row; busybox sync
exec busybox httpd -f -p 8080 -h /data
`

// writeMarkedApp returns the folder of an app, with an untracked .env and a deleted file in git's history.
func writeMarkedApp(t *testing.T, m markers) string {
	dir := filepath.Join(t.TempDir(), "shop")
	halves := func(name string) string { return fmt.Sprintf(`%s""%s`, m[name][:10], m[name][10:]) }
	git := func(args ...string) {
		if out, err := exec.Command("git", append([]string{"-C", dir, "-c", "user.name=a", "-c", "user.email=a@test"}, args...)...).CombinedOutput(); err != nil {
			t.Fatalf("git %v: %v: %s", args, err, out)
		}
	}
	must(t, os.Mkdir(dir, 0o755))
	writeProjectFile(t, filepath.Join(dir, "Dockerfile"), "FROM web:1\nCOPY . /app\nVOLUME /data\nEXPOSE 8080\nCMD [\"sh\", \"/app/run.sh\"]\n")
	writeProjectFile(t, filepath.Join(dir, "run.sh"), fmt.Sprintf(markedScript, m["source"], halves("crash"), halves("log"), halves("volume")))
	git("init", "--template=")
	git("add", ".")
	git("commit", "-m", string(m["history"])) // .git/COMMIT_EDITMSG has it uncompressed
	writeProjectFile(t, filepath.Join(dir, ".env"), "FROM_FILE="+string(m["env file"])+"\n")
	return dir
}

// addPack marks the pack's own layer. It is compressed, so the markers of its files would not show.
func (m markers) addPack(t *testing.T, u user, pack string) {
	dir := kit.DefaultDir("", func(name string) string { return map[string]string{"HOME": u.home}[name] })
	must(t, (&client.Store{Dir: dir.Store()}).Use(t.Context(), func(s *store.Store) error {
		root, err := s.Pack(t.Context(), cid.MustParse(pack))
		if err != nil {
			return err
		}
		path, err := s.Path(root.Layers[0])
		if err != nil {
			return err
		}
		image, err := os.ReadFile(path)
		const superblock = 96
		m["layer"], m["key to the layer"] = image[superblock:][:64], root.Layers[0].Root.Hash()
		return err
	}))
}

// outsider is a key other than the owner's, with a home of its own.
type outsider struct {
	user
	key     ed25519.PrivateKey
	actsFor stmt.Key
}

func (f *fleet) newOutsider(name string, entry *member) outsider {
	_, key, err := ed25519.GenerateKey(nil)
	must(f.t, err)
	o := outsider{user: f.via(entry), key: key}
	o.home = filepath.Join(f.dir, name)
	must(f.t, os.Mkdir(o.home, 0o700))
	must(f.t, keystore.Save(filepath.Join(o.home, "key"), key, nil))
	o.extra = append(o.extra, "HOME="+o.home, "FORM_KEY_FILE="+filepath.Join(o.home, "key"))
	return o
}

func (o outsider) actingFor(owner stmt.Key) outsider {
	o.actsFor, o.extra = owner, append(slices.Clip(o.extra), "FORM_OWNER="+owner.String())
	return o
}

// connect returns a way to open streams to a node.
func (o outsider) connect(t *testing.T, to *member) (func(proto string) api.Dialer, error) {
	ticket, err := stmt.ParseTicket(o.f.ticket)
	must(t, err)
	c, err := client.Dial(t.Context(), client.Config{
		Route: swarm.Route{Peers: []string{to.addr}, Ticket: &ticket}, ActsFor: o.actsFor, Key: func() (ed25519.PrivateKey, error) { return o.key, nil },
	})
	if err != nil {
		return nil, err
	}
	t.Cleanup(func() { c.Close() })
	node, id, err := c.EntryPeer(t.Context())
	return func(proto string) api.Dialer {
		return func(ctx context.Context) (net.Conn, error) { return node.Open(ctx, id, proto) }
	}, err
}

// tryCommands returns the markers in what form prints, and in what it leaves in the outsider's home.
func (o outsider) tryCommands(t *testing.T, a target, m markers) map[string][]string {
	var printed []string
	for _, args := range [][]string{{"ls", "--all", "--json"}, {"inspect", a.ID, "--json"}, {"status", a.ID}, {"logs", a.ID}, {"releases", a.ID}, {"verify", a.ID, "--export", filepath.Join(o.home, "chain")}} {
		out, talk, _ := o.run(args...)
		printed = append(printed, out, talk)
	}
	if out, talk, code := o.run("pack", "pull", a.Pack); code != api.ExitNotAllowed {
		t.Errorf("form pack pull: exit %d, want %d: %s%s", code, api.ExitNotAllowed, out, talk)
	}
	writeProjectFile(t, filepath.Join(o.home, "printed"), strings.Join(printed, "\n"))
	return m.findBelow(t, o.home)
}

func wantNoMarkers(t *testing.T, where string, found map[string][]string) {
	t.Helper()
	for _, place := range slices.Sorted(maps.Keys(found)) {
		t.Errorf("LEAK: %s, %s: %s", where, place, strings.Join(found[place], ", "))
	}
}

// TestE2EMarkedValues: with default settings, only its owner and its hosts see anything of an app.
func TestE2EMarkedValues(t *testing.T) {
	t.Parallel()
	if !hasRealVMs(t) {
		t.Skip("needs guests")
	}
	f, webAddresses := emptyFleet(t), map[*member]string{}
	start := func(flags ...string) *member {
		address := "127.0.0.1:" + lastingPort(t)
		n := f.start(append(flags, "--web", address, "--log-level", "debug")...)
		webAddresses[n] = address
		return n
	}
	entry := start("--accept", "members", "--memory", "128M", "--disk", "1G") // it has no room for the app
	f.ticket = strings.TrimSpace(f.as(entry).must("member", "invite", "--role", "node,owner"))
	for range 4 { // one more than the app needs
		start("--join", f.ticket)
	}
	m := markers{}
	for _, name := range []string{"variable", "secret", "env file", "source", "history", "log", "crash", "volume", "job"} {
		m[name] = []byte(rand.Text())
	}
	u, dir := f.via(entry), writeMarkedApp(t, m)
	u.extra = append(u.extra, packer.MirrorsVariable+"=*="+serveShopImages(t))
	u.setUp()
	var app target
	var hosts []*member

	f.step("the owner ships", func(t *testing.T) {
		secret := filepath.Join(t.TempDir(), "key")
		writeProjectFile(t, secret, string(m["secret"]))
		ship := []string{"ship", dir, "--env", "VARIABLE=" + string(m["variable"]), "--secret", "KEY=" + secret, "--env-file", filepath.Join(dir, ".env")}
		if _, talk, code := u.run(ship...); code != api.ExitUsage || !strings.Contains(talk, ".dockerignore") {
			t.Errorf("LEAK: a ship with .env in its folder: exit %d: %s", code, talk)
		} else {
			writeProjectFile(t, filepath.Join(dir, ".dockerignore"), ".env\n")
			u.must(ship...)
		}
		if got := m.findIn([]byte(u.must("exec", "shop", "--", "busybox", "find", "/app", "-type", "f", "-exec", "busybox", "cat", "{}", "+"))); !slices.Equal(got, []string{"source"}) {
			t.Errorf("LEAK: the pack's files have %v", got)
		}
		u.must("jobs", "add", "shop", markedJob, "@yearly", "--", "busybox", "echo", string(m["job"]))
		if out := u.must("jobs", "run", "shop", markedJob); !strings.Contains(out, string(m["job"])) {
			t.Errorf("the job prints %q", out)
		}
		u.must("checkpoint", "create", "shop", "marked")
		if _, talk, code := u.run("update", "shop", "--env", "CRASH=1"); code != api.ExitFailed || !strings.Contains(talk, string(m["crash"])) {
			t.Errorf("a release that crashes: exit %d, without its output: %s", code, talk)
		}
		f.eventually(2*time.Minute, "two standbys in step", func() error {
			if app.Instance = u.instance("shop"); len(app.Protection) != 1 || app.Protection[0].InStep < 2 {
				return fmt.Errorf("%+v", app.Protection)
			}
			return nil
		})
		var report api.JobReport
		must(t, json.Unmarshal([]byte(u.must("jobs", "ls", "shop", "--json")), &report))
		app.host, app.run = app.Replicas[0].Node.String(), report.Runs[0].ID
		hosts = []*member{f.memberOf(app.host)}
		for _, c := range app.Replicas[0].Copies {
			hosts = append(hosts, f.memberOf(c.Node.String()))
		}
		m.addPack(t, u, app.Pack)
		if app.Spec.Env["VARIABLE"] != string(m["variable"]) {
			t.Errorf("form inspect shows the owner %v", app.Spec.Env)
		}
	})
	host, streams := hosts[0], app.streamRequests(t, "marked")
	colleague := f.newOutsider("colleague", entry)
	colleague.must("ls") // the ticket makes it an owner of its own too
	limited := colleague.actingFor(app.Owner)
	var openBefore func(string) api.Dialer

	f.step("the search finds what a key with all rights and a host can read", func(t *testing.T) {
		u.must("key", "device", "add", stmt.KeyOf(limited.key).String(), "--may", "all")
		f.eventually(time.Minute, "the host to admit the key", func() (err error) { openBefore, err = limited.connect(t, host); return err })
		got := slices.Concat(slices.Collect(maps.Values(app.askAll(t, m, streams, openBefore)))...)
		for _, name := range []string{"log", "crash", "volume", "secret", "source", "job", "key to the layer"} {
			if !slices.Contains(got, name) {
				t.Errorf("no answer has the %s", name)
			}
		}
		for _, n := range hosts { // a standby has the pack before it needs it
			if got := (markers{"layer": m["layer"]}).findBelow(t, filepath.Join(n.dir, "data", "store")); len(got) == 0 {
				t.Errorf("%s lacks the pack", n.dir)
			}
		}
	})

	_, talk, code := u.run("key", "device", "rm", stmt.KeyOf(limited.key).String())
	if code != 0 || !strings.Contains(talk, "form member rm") {
		t.Errorf("form key device rm: exit %d: %s", code, talk)
	}
	for _, n := range f.nodes {
		f.eventually(time.Minute, "a node to hear of the removal", func() error {
			if _, err := limited.connect(t, n); client.ExitCode(err) != api.ExitNotAllowed {
				return fmt.Errorf("the removed key connects: %v", err)
			}
			return nil
		})
	}
	wantNoMarkers(t, "a removed key's open connection", app.askAll(t, m, streams, openBefore))
	wantNoMarkers(t, "a removed key's commands", limited.tryCommands(t, app, m))
	bystanders := slices.DeleteFunc(slices.Clone(f.nodes), func(n *member) bool { return slices.Contains(hosts, n) })
	for name, o := range map[string]outsider{"another owner": f.newOutsider("other", entry), "a removed key, as an owner of its own": colleague} {
		for role, n := range map[string]*member{"host": host, "standby": hosts[1], "other node": entry} {
			open, err := o.connect(t, n)
			must(t, err)
			wantNoMarkers(t, name+" at the "+role, app.askAll(t, m, streams, open))
		}
		wantNoMarkers(t, name, o.tryCommands(t, app, m))
	}

	dialWeb := func(string) api.Dialer {
		return func(ctx context.Context) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", webAddresses[host])
		}
	}
	withName := maps.Clone(m)
	withName["instance's ID"] = []byte(app.ID)
	found := app.askAll(t, withName, nil, dialWeb)
	wantNoMarkers(t, "a local user at the web address", found)
	for _, path := range []string{host.socket(), filepath.Join(host.dir, "data")} {
		if info, err := os.Stat(path); err != nil || info.Mode().Perm()&0o006 != 0 {
			t.Errorf("LEAK: a local user can open %s: %v", path, err)
		}
	}

	if len(bystanders) != 2 {
		t.Fatalf("%d nodes host nothing of the app, want 2", len(bystanders))
	}
	for _, n := range bystanders {
		wantNoMarkers(t, "a node that hosts nothing", m.findBelow(t, n.dir))
	}
	for _, n := range hosts {
		log, err := os.ReadFile(filepath.Join(n.dir, "log"))
		must(t, err)
		if got := (markers{"variable": m["variable"], "secret": m["secret"], "env file": m["env file"], "job": m["job"]}).findIn(log); got != nil {
			t.Errorf("LEAK: a host's log: %v", got)
		}
	}
}
