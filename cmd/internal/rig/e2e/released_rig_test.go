//go:build e2e

package e2e

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/fogvm/confidential/custody/custodytest"
	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
	storerun "github.com/formthefog/formation/store/run"
	"github.com/formthefog/formation/wg/wgtest"
)

// releasedSwarm is three nodes with fake VMs, whose data released programs have written.
type releasedSwarm struct {
	*fleet
	today string            // the folder with today's programs
	packs map[string]string // CIDs by name
	flags []string          // of every node
	ns    *wgtest.Namespace // of the nodes and owners; nil means the test's namespace
}

const releasedPatience = 3 * time.Minute

// lastRelease is the version from which a rolling upgrade starts.
const lastRelease = "bac285a6"

// programsOf returns a folder with the programs of a released commit.
func programsOf(t *testing.T, commit string) string {
	if exec.Command("git", "cat-file", "-e", commit+"^{commit}").Run() != nil {
		t.Skipf("this checkout lacks the commit %s; its target runs this test after git fetch --unshallow", commit)
	}
	var talk strings.Builder
	build := exec.Command(repoRoot+"/scripts/released.sh", commit)
	build.Stderr = &talk
	out, err := build.Output()
	if err != nil {
		t.Fatalf("build %s: %v\n%s", commit, err, &talk)
	}
	return strings.TrimSpace(string(out))
}

func emptyReleasedSwarm(t *testing.T) *releasedSwarm {
	f := emptyFleet(t)
	s := &releasedSwarm{fleet: f, today: f.bin, packs: map[string]string{}}
	f.env = append(f.env, "FORM_AGENT=off")
	must(t, os.Mkdir(s.file("scheduled"), 0o700))
	return s
}

func (s *releasedSwarm) file(name string) string { return filepath.Join(s.dir, name) }

// startNode uses a loopback address that no other test has, because the nodes of a fixture dial their former ports.
func (s *releasedSwarm) startNode(flags ...string) *member {
	name := "n" + strconv.Itoa(len(s.nodes)+1)
	m := &member{f: s.fleet, dir: s.file(name), ns: s.ns, at: []string{"/ip4/127.3.81.1/tcp/" + lastingPort(s.t)}}
	m.args = append([]string{"--name", name, "--vm-driver", "fake", "--tee", "simulated", "--gateway", "off", "--accept", "any",
		"--memory", "16G", "--disk", "50G", "--cpus", "16", "--backup-dir", s.file("scheduled")}, slices.Concat(s.flags, flags)...)
	s.nodes = append(s.nodes, m)
	must(s.t, os.MkdirAll(m.dir, 0o700))
	m.run()
	return m
}

// owner uses the form in the folder bin, and connects to the node with this index.
func (s *releasedSwarm) owner(bin string, node int) user {
	u := s.via(s.nodes[node])
	u.form, u.extra = filepath.Join(bin, "form"), append(u.extra, "FORM_KEY_FILE="+s.file("owner.key"))
	if s.ns != nil {
		u.drop = s.ns.Command(s.t.Context()).Args
	}
	return u
}

// useLastRelease runs the programs of lastRelease, and uses each of their formats. Its instances are db, whose last
// release changed a variable and a secret and was undone, the confidential vault, and those of useLaterFormats.
func (s *releasedSwarm) useLastRelease() {
	t := s.t
	released := programsOf(t, lastRelease)
	s.bin = released
	s.startNode()
	s.ticket = strings.TrimSpace(s.as(s.nodes[0]).must("net", "invite", "--role", "node,owner"))
	hosts := []string{s.nodes[0].peer, s.startNode("--join", s.ticket).peer, s.startNode("--join", s.ticket).peer}
	u := s.owner(released, 0)
	u.must("key", "new", "--no-password")
	for _, name := range []string{"first", "second", "broken", "confidential"} {
		u.must("pack", "import", s.exportPack(name))
	}

	u.with("tulip").must("ship", s.packs["first"], "--name", "db", "--env", "COLOUR=red", "--secret-env", "TOKEN", "--wait")
	u.must("domain", "add", "db", "db.test")
	u.with("open sesame").must("site", "password", "set", "db")
	u.must("jobs", "add", "db", "sweep", "@yearly", "--", "echo", "swept")
	u.must("jobs", "run", "db", "sweep")
	u.must("jobs", "pause", "db") // or else a later year adds runs
	u.awaitStandbys("db")
	for _, row := range []string{"one", "two"} {
		u.writeRow("db", row)
		u.must("checkpoint", "create", "db", row)
	}
	u.writeRow("db", "in the file")
	u.must("backup", "db", "-o", s.file("db.backup"))
	u.must("manage", "backups", "set", "db", "--to", s.file("scheduled"))
	for _, row := range []string{"full", "incremental"} {
		u.writeRow("db", row)
		u.must("manage", "backups", "now", "db")
	}
	u.verifyFakeChain("db", "--export", s.file("db.chain"))
	s.shipBroken(u, "db")
	u.writeRow("db", "latest")

	u.with("orchid").must("ship", s.packs["confidential"], "--name", "vault", "--on", strings.Join(hosts, ","), "--allow-simulated", "--secret", "TOKEN", "--wait")
	u.awaitStandbys("vault")
	u.writeRow("vault", "hidden")
	s.useLaterFormats(u)
	must(t, os.WriteFile(s.file("usage.json"), []byte(u.must("usage", "--json")), 0o600))
	s.checkInstances(u, "latest")
	s.checkLaterFormats(u)
}

// exportPack writes a pack of a few kilobytes with a volume, and returns the file. The app of "broken" fails.
// The base of "first" also goes to base.car.
func (s *releasedSwarm) exportPack(name string) string {
	t, ctx, key := s.t, s.t.Context(), custodytest.PrivateKey("author")
	packs, err := store.Open(store.Config{Dir: t.TempDir()})
	must(t, err)
	defer packs.Close()
	image := func(kind, content string) rootnode.Entry {
		must(t, os.WriteFile(s.file("image"), bytes.Repeat([]byte(kind+content), 4096)[:4096], 0o600))
		e, err := packs.AddImage(ctx, s.file("image"), kind, "raw")
		must(t, err)
		if name == "confidential" && slices.Contains([]string{"modules", "rootfs", "layer"}, kind) {
			e.Verity = make([]byte, 32)
		}
		return e
	}
	base := rootnode.Base{Name: "tiny:1", Kernel: image("kernel", ""), Initrd: image("initrd", ""), Modules: image("modules", ""), Rootfs: image("rootfs", "")}
	root := rootnode.Root{Name: name, Layers: []rootnode.Entry{image("layer", name)}, Run: rootnode.RunConfig{VCPU: 1, MemoryBytes: 512 << 20, DiskBytes: 1 << 30, Entrypoint: []string{"true"}}}
	root.Run.Volumes = []storerun.Volume{{Path: "/data", Bytes: 1 << 30}}
	root.Run.Expose = []rootnode.Port{{Port: 80, Proto: "tcp", Public: true}}
	switch name {
	case "broken":
		root.Run.Entrypoint = []string{"false"}
	case "confidential":
		world := custodytest.New(t, storerun.ConfidentialOn)
		_, model, err := world.Roots(world.Spec().Pack).Pack(world.Spec().Pack)
		must(t, err)
		base.Name, base.Firmware, base.Runtime = "tiny-confidential:1", image("firmware", ""), model.Runtime
		root.Run.Confidential, root.Run.Expose = storerun.ConfidentialOn, nil
	}
	root.Base, err = packs.PutBase(ctx, base, key)
	must(t, err)
	id, err := packs.PutPack(ctx, root, key)
	must(t, err)
	s.packs[name] = id.String()
	export := func(id cid.Cid, name string) string {
		file, err := os.Create(s.file(name))
		must(t, err)
		must(t, errors.Join(packs.Export(ctx, id, file), file.Close()))
		return file.Name()
	}
	if name == "first" {
		export(root.Base, "base.car")
	}
	return export(id, name+".car")
}

// shipBroken ships a release with another variable and secret, which the nodes undo.
func (s *releasedSwarm) shipBroken(u user, name string) {
	s.t.Helper()
	_, talk, code := u.with("nettle").run("ship", s.packs["broken"], "--name", name, "--env", "COLOUR=black", "--secret-env", "TOKEN", "--wait")
	if i := u.instance(name); code == 0 || len(i.Replicas) != 1 || i.Replicas[0].Undone == "" {
		s.t.Fatalf("the release was not undone: exit %d, %+v\n%s", code, i.Replicas, talk)
	}
	u.awaitStandbys(name)
}

// checkInstances fails unless the instances have all that useLastRelease gave them.
func (s *releasedSwarm) checkInstances(u user, row string) {
	s.t.Helper()
	u.awaitStandbys("db")
	u.wantGuest("db", row, "tulip")
	u.wantOutput("checkpoint ls db", "one", "two")
	u.wantOutput("jobs db", "sweep")
	u.wantOutput("jobs logs db sweep", "swept")
	u.wantOutput("domain ls", "db.test")
	u.wantOutput("manage inspect db", "formd.passwords=checked", "formd.backups=made")
	u.wantOutput("usage --since 2026-01-01", "db", "vault")
	u.verifyFakeChain("db")
	u.awaitStandbys("vault")
	u.wantGuest("vault", "hidden", "orchid")
}

// checkWaysBack restores each checkpoint and backup that useLastRelease made.
func (s *releasedSwarm) checkWaysBack(u user) {
	s.t.Helper()
	u.must("manage", "backups", "verify", s.file("scheduled"))
	for _, way := range []struct{ command, name, row string }{
		{"restore " + s.file("scheduled") + " --name from-place", "from-place", "incremental"},
		{"restore " + s.file("db.backup") + " --name from-file", "from-file", "in the file"},
		{"checkpoint restore db one", "db", "one"},
		{"checkpoint restore db two", "db", "two"},
	} {
		u.must(strings.Fields(way.command + " --yes")...)
		u.wantGuest(way.name, way.row, "tulip")
		u.wantColour(way.name, "red")
	}
}

func (m *member) terminate() {
	must(m.f.t, m.Process.Signal(syscall.SIGTERM))
	select {
	case <-m.Gone:
	case <-time.After(releasedPatience):
		m.f.t.Fatalf("%s did not exit:\n%s", m.dir, m.tail())
	}
}

func (u user) awaitStandbys(name string) {
	u.f.t.Helper()
	u.f.eventually(releasedPatience, name+" to be ready with two standbys", func() error {
		i := u.instance(name)
		if p, _ := i.ProtectionOf(0); len(readyReplicas(i, nil)) != 1 || p.InStep != 2 || !p.Automatic {
			return fmt.Errorf("%s: %s; %s", i.Status, i.Reason, p.Text)
		}
		_, err := u.readRow(name, "volumes") // a claim may be from before a restart
		return err
	})
}

// A row is a text of this length at the start of both disks of a fake VM.
const rowBytes = 16

func (u user) writeRow(name, row string) {
	u.f.t.Helper()
	for _, disk := range []string{"root", "volumes"} {
		u.must("manage", "exec", name, "--", vmhost.FakeDiskCommand, "write", disk, "0", fmt.Sprintf("%-*s", rowBytes, row))
	}
}

func (u user) readRow(name, disk string) (string, error) {
	out, talk, code := u.run("manage", "exec", name, "--", vmhost.FakeDiskCommand, "read", disk, "0", strconv.Itoa(rowBytes))
	if code != 0 {
		return "", errors.New(talk)
	}
	return strings.TrimSpace(out), nil
}

func (u user) wantRow(name, disk, row string) {
	u.f.t.Helper()
	if got, err := u.readRow(name, disk); err != nil || got != row {
		u.f.t.Fatalf("%s has %q on the disk %q, want %q: %v", name, got, disk, row, err)
	}
}

func (u user) wantGuest(name, row, token string) {
	u.f.t.Helper()
	u.wantRow(name, "root", row)
	u.wantRow(name, "volumes", row)
	u.wantToken(name, token)
}

func (u user) wantFirstRelease(name string) {
	u.f.t.Helper()
	u.wantRow(name, "volumes", "saved")
	u.wantToken(name, "tulip")
	u.wantColour(name, "red")
}

func (u user) wantToken(name, token string) {
	u.f.t.Helper()
	u.wantOutput("manage exec "+name+" -- "+vmhost.FakeSecretCommand+" TOKEN", token)
}

func (u user) wantColour(name, colour string) {
	u.f.t.Helper()
	if got := u.instance(name).Spec.Env["COLOUR"]; got != colour {
		u.f.t.Errorf("%s has COLOUR=%s, want %s", name, got, colour)
	}
}

func (u user) wantOutput(command string, words ...string) {
	u.f.t.Helper()
	out := u.must(strings.Fields(command)...)
	for _, word := range words {
		if !strings.Contains(out, word) {
			u.f.t.Errorf("form %s does not print %q:\n%s", command, word, out)
		}
	}
}

// verifyFakeChain accepts only one failed link: the signed claim admits that its VM is fake.
func (u user) verifyFakeChain(args ...string) {
	u.f.t.Helper()
	out, talk, _ := u.run(append([]string{"verify"}, args...)...)
	failed := regexp.MustCompile(`(?m)^\w+ +failed .*`).FindAllString(out, -1)
	if len(failed) != 1 || !strings.Contains(failed[0], "fake VM driver") || !regexp.MustCompile(`(?s)network +ok.*order +ok.*pack +ok`).MatchString(out) {
		u.f.t.Errorf("form verify %v:\n%s%s", args, out, talk)
	}
}
