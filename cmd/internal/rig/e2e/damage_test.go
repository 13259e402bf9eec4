//go:build e2e

package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/cmd/internal/protocol/attention"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// damages are the ways in which a file is damaged.
var damages = map[string]func(path string, size int64) error{
	"cut":     func(path string, size int64) error { return os.Truncate(path, size/2) },
	"emptied": func(path string, _ int64) error { return os.Truncate(path, 0) },
	"overwritten": func(path string, size int64) error {
		noise := make([]byte, min(max(size, 16), 1<<20)) // disks are large, and sparse
		rand.NewChaCha8([32]byte{}).Read(noise)
		f, err := os.OpenFile(path, os.O_WRONLY, 0)
		if err != nil {
			return err
		}
		_, err = f.Write(noise)
		return errors.Join(err, f.Close())
	},
}

var (
	goTrace       = regexp.MustCompile(`(?m)^(panic:|fatal error:)|goroutine \d+ .*\[`)
	tellsOfDamage = regexp.MustCompile(`damaged|has lost|is missing`)
)

// damagePatience is how long a node may take to run its app again, or to report why it cannot.
const damagePatience = time.Minute

// damageRig is a swarm of one node, which has no peer to repair anything, and its owner. The app db has a secret, a
// checkpoint, a job and a domain.
type damageRig struct {
	*releasedSwarm
	node *member
	me   user // reaches the node over the network
}

func newDamageRig(t *testing.T, shipFlags ...string) *damageRig {
	testtier.NeedAll(t)
	t.Parallel()
	r := &damageRig{releasedSwarm: emptyReleasedSwarm(t)}
	r.node = r.startNode()
	r.ticket = strings.TrimSpace(r.as(r.node).must("net", "invite", "--role", "node,owner"))
	r.me = r.user("FORM_PEER=" + r.node.addr)
	r.me.must("kit", "init", "--yes", "--no-password", "--ticket", r.ticket)
	r.me.must("pack", "import", r.exportPack("first"))
	r.me.with("tulip").must(append([]string{"ship", r.packs["first"], "--name", "db", "--secret-env", "TOKEN", "--wait"}, shipFlags...)...)
	r.me.must("domain", "add", "db", "db.test")
	r.me.must("jobs", "add", "db", "sweep", "@yearly", "--", "echo", "swept")
	r.me.must("jobs", "run", "db", "sweep")
	r.me.writeRow("db", "earlier")
	r.me.must("checkpoint", "create", "db", "one")
	r.me.writeRow("db", "latest")
	r.me.must("ssh-config", "db")
	r.me.must("usage")
	return r
}

// listFiles returns the paths below dir of the files that this damage changes.
func listFiles(t *testing.T, dir, how string) (names []string) {
	must(t, filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() {
			return err
		}
		info, err := d.Info()
		if err == nil && (info.Size() > 0 || how == "overwritten") {
			names = append(names, strings.TrimPrefix(path, dir+"/"))
		}
		return err
	}))
	if len(names) < 10 {
		t.Fatalf("%s has only the files %q", dir, names)
	}
	return names
}

func damageFile(t *testing.T, file, how string) {
	info, err := os.Stat(file)
	must(t, err)
	must(t, errors.Join(os.Chmod(file, 0o600), damages[how](file, info.Size()), os.Chmod(file, info.Mode())))
}

// copyFolder replaces a folder, and keeps holes, times and attributes.
func copyFolder(t *testing.T, from, to string) {
	must(t, os.RemoveAll(to))
	if out, err := exec.Command("cp", "-a", "--sparse=always", from, to).CombinedOutput(); err != nil {
		t.Fatalf("cp: %v: %s", err, out)
	}
}

// wantExplained fails unless a message names the file and has a next step.
func wantExplained(t *testing.T, file, message string) {
	t.Helper()
	withStep := regexp.MustCompile(regexp.QuoteMeta(filepath.Base(file)) + `.*(; |\nhint: )`)
	if !withStep.MatchString(message) || goTrace.MatchString(message) {
		t.Errorf("the message lacks the file or a next step, or has a Go trace:\n%s", message)
	}
}

// After damage to any file of its data folder, a node refuses to start and names the file, or it runs its app with all
// data, or form ls --attention reports the damage.
func TestE2EDamageToADataFolder(t *testing.T) {
	r := newDamageRig(t)
	r.node.terminate()
	var cases errgroup.Group
	cases.SetLimit(8) // a lone node mostly waits for peers
	for how := range damages {
		for _, name := range listFiles(t, filepath.Join(r.node.dir, "data"), how) {
			if how == "overwritten" && filepath.Ext(name) == ".raw" {
				continue // only the guest's file system can tell this from its own writes
			}
			cases.Go(func() error {
				t.Run(how+"/"+name, func(t *testing.T) { r.startDamagedCopy(t, name, how) })
				return nil
			})
		}
	}
	must(t, cases.Wait())
}

// Without copies, no log of writes knows the sizes of the disks.
func TestE2EDamageToADiskWithoutCopies(t *testing.T) {
	r := newDamageRig(t, "--replicate", "off")
	vm := r.me.instance("db").ID + "-0"
	r.node.terminate()
	for _, name := range []string{"vms/" + vm + "/disk.raw", "vms/.volumes/" + vm + "/disk.raw", "vms/" + vm + "/vm.json"} {
		t.Run(name, func(t *testing.T) { r.startDamagedCopy(t, name, "emptied") })
	}
}

// startDamagedCopy runs a copy of the stopped node, in which one file is damaged.
func (r *damageRig) startDamagedCopy(t *testing.T, name, how string) {
	s := emptyReleasedSwarm(t)
	m := &member{f: s.fleet, dir: s.file("n1"), args: r.node.args, at: []string{"/ip4/127.0.0.1/tcp/0"}}
	copyFolder(t, r.home(), s.home())
	copyFolder(t, r.node.dir, m.dir)
	must(t, os.Remove(filepath.Join(m.dir, "log")))
	damageFile(t, filepath.Join(m.dir, "data", name), how)
	s.nodes = append(s.nodes, m)
	if m.launch() != nil {
		said := m.tail()
		wantExplained(t, name, said[max(0, strings.LastIndex(said, "formd: ")):])
	} else {
		if strings.HasPrefix(name, "store/images/") { // no peer has the layer, but the owner does
			s.user("FORM_PEER="+m.addr).must("ship", r.packs["first"], "--name", "db")
		}
		s.as(m).checkDamagedApp(name)
		m.terminate()
	}
	if said, err := os.ReadFile(filepath.Join(m.dir, "log")); err != nil || goTrace.Match(said) {
		t.Errorf("formd has logged a Go trace (%v)", err)
	}
}

// checkDamagedApp waits until db runs, or the damage is reported. An app that runs must have all its data.
func (u user) checkDamagedApp(file string) {
	t, reported := u.f.t, ""
	u.f.eventually(damagePatience, "db to run or the damage to be reported", func() error {
		out, talk, _ := u.run("ls", "--attention", "--json")
		var findings []attention.Finding
		if err := json.Unmarshal([]byte(out), &findings); err != nil {
			return fmt.Errorf("form ls --attention: %w\n%s%s", err, out, talk)
		}
		for _, f := range findings {
			if f.Severity == attention.Critical && tellsOfDamage.MatchString(f.Text) {
				reported = f.Text
				return nil
			}
		}
		if _, err := u.readRow("db", "volumes"); err != nil {
			return fmt.Errorf("%w\n%s%s", err, u.must("ls"), out)
		}
		return nil
	})
	if strings.Contains(reported, "form takeover") { // following that advice must not hide the damage
		if u.try("takeover", "db", "--yes", "--timeout", "5s") == nil {
			u.wantGuest("db", "latest", "tulip")
		}
	}
	if reported != "" {
		t.Log(reported)
		return
	}
	u.wantGuest("db", "latest", "tulip")
	u.wantOutput("domain ls", "db.test")
	u.wantOutput("jobs db", "sweep")
	if err := u.try("checkpoint", "restore", "db", "one", "--yes", "--timeout", damagePatience.String()); err == nil {
		u.wantGuest("db", "earlier", "tulip")
	} else if !strings.Contains(file, "/checkpoints/") || !tellsOfDamage.MatchString(err.Error()) {
		t.Error(err)
	} else {
		u.wantGuest("db", "latest", "tulip")
	}
}

// After damage to any file of a kit or of its packs, each command gives its former answer, or form has named the file.
func TestE2EDamageToAKit(t *testing.T) {
	r := newDamageRig(t)
	pack := r.packs["first"]
	commands := []string{"config check", "key show", "pack export " + pack + " -o -", "ls -q", "ssh-config db", "usage", "ship " + pack + " --name db"}
	answer := func(command string) (out, talk string, code int) {
		out, talk, code = r.me.run(strings.Fields(command)...)
		switch command {
		case "usage": // its figures grow
			out = ""
		case "ssh-config db": // ssh needs the key that the answer names
			public, err := exec.Command("ssh-keygen", "-y", "-f", filepath.Join(r.home(), ".config/form/ssh/id_ed25519")).CombinedOutput()
			out += fmt.Sprint(string(public), err)
		}
		return out, talk, code
	}
	former := map[string]string{}
	for _, command := range commands {
		out, talk, code := answer(command)
		former[command] = out
		if code != 0 {
			t.Fatalf("form %s: exit %d\n%s", command, code, talk)
		}
	}
	whole := r.file("whole")
	copyFolder(t, r.home(), whole)
	for how := range damages {
		for _, name := range listFiles(t, whole, how) {
			t.Run(how+"/"+name, func(t *testing.T) {
				copyFolder(t, whole, r.home())
				damageFile(t, filepath.Join(r.home(), name), how)
				var said string
				var changed []string
				for _, command := range commands {
					out, talk, code := answer(command)
					said += talk
					if code != 0 || out != former[command] {
						changed = append(changed, command)
					}
				}
				if len(changed) > 0 || goTrace.MatchString(said) {
					t.Logf("other answers from: %q", changed)
					wantExplained(t, name, said)
				}
			})
		}
	}
}
