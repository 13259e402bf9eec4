//go:build e2e

package e2e

import (
	"cmp"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/rig"
	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// kubo is a repository of the real IPFS program. It stays offline, and listens only on loopback.
type kubo struct {
	t            *testing.T
	program, dir string
}

func newKubo(t *testing.T) kubo {
	program, err := exec.LookPath(cmp.Or(os.Getenv("FORMATION_IPFS"), "ipfs"))
	if err != nil {
		t.Fatalf("%v\nget kubo with: micromamba create -y -p /tmp/kubo -c conda-forge kubo\nthen set FORMATION_IPFS=/tmp/kubo/bin/ipfs", err)
	}
	k := kubo{t, program, t.TempDir()}
	k.must("init", "--profile", "test,autoconf-off") // no bootstrap peers, and free ports on loopback
	k.must("config", "Routing.Type", "none")
	return k
}

func (k kubo) command(args ...string) *exec.Cmd {
	cmd := exec.Command(k.program, append([]string{"--offline"}, args...)...)
	cmd.Env = append(os.Environ(), "IPFS_PATH="+k.dir, "IPFS_TELEMETRY=off")
	return cmd
}

func (k kubo) must(args ...string) string {
	k.t.Helper()
	var talk strings.Builder
	cmd := k.command(args...)
	cmd.Stderr = &talk
	out, err := cmd.Output()
	if err != nil {
		k.t.Fatalf("ipfs %s: %v\n%s", strings.Join(args, " "), err, &talk)
	}
	return string(out)
}

// serve starts the daemon, and returns the URL of its gateway.
func (k kubo) serve() (url string) {
	cmd := k.command("daemon")
	must(k.t, cmd.Start())
	k.t.Cleanup(func() { must(k.t, cmp.Or(cmd.Process.Signal(syscall.SIGTERM), cmd.Wait())) })
	testwait.Until(k.t, time.Minute, "kubo's gateway", func() bool {
		text, err := os.ReadFile(filepath.Join(k.dir, "gateway"))
		url = strings.TrimSpace(string(text))
		return err == nil && url != ""
	})
	return url
}

// A published pack goes from a node's gateway through kubo to another owner, and boots.
func TestE2EKubo(t *testing.T) {
	testtier.NeedAll(t)
	t.Parallel()
	ipfs, f, dir := newKubo(t), newFleet(t, 1, "--gateway", "127.0.0.1:0"), t.TempDir()
	author := f.as(f.nodes[0])
	author.setUp()
	stranger := func() user { return f.user("HOME=" + t.TempDir()) }
	wantPack := func(u user, want string, args ...string) {
		t.Helper()
		if got := rig.LastLine(u.must(args...)); got != want {
			t.Errorf("form %s printed %s, want %s", strings.Join(args, " "), got, want)
		}
	}
	must(t, os.WriteFile(dir+"/.env", []byte("came back\n"), 0o644))
	must(t, os.WriteFile(dir+"/Formfile", []byte("NAME traveller\nMEM 192M\nREPLICAS 1\nCOPY .env /app/\nENTRYPOINT [\"sleep\", \"1d\"]\n"), 0o644))
	pack := rig.LastLine(author.must("pack", "build", dir))
	out, talk, code := author.run("pack", "publish", pack)
	if code != 0 || !strings.Contains(talk, "anybody can read a published pack: /app/.env") {
		t.Fatalf("publish: exit %d\n%s", code, talk)
	}
	url := rig.LastLine(out)
	root := url[strings.LastIndex(url, "/")+1:]

	reader := stranger()
	wantPack(reader, pack, "pack", "pull", url)
	wantPack(reader, root, "pack", "export", pack, "--ipfs", "-o", dir+"/out.car")
	ipfs.must("dag", "import", dir+"/out.car")
	if removed := ipfs.must("repo", "gc"); strings.Contains(removed, "removed") {
		t.Errorf("kubo collects blocks of the pinned pack:\n%s", removed)
	}
	wantPack(stranger().with(ipfs.must("dag", "export", root)), pack, "pack", "import", "-")

	small, thin := newKubo(t), rig.LastLine(author.must("pack", "export", pack, "--ipfs", "--no-base", "-o", dir+"/thin.car"))
	small.must("dag", "import", dir+"/thin.car")
	small.must("repo", "gc")
	wantPack(reader.with(small.must("dag", "export", thin)), pack, "pack", "import", "-")

	author.must("pack", "publish", pack, "--undo")
	if _, talk, code := stranger().run("pack", "pull", url); code != api.ExitNotFound {
		t.Errorf("pull after the withdrawal: exit %d\n%s", code, talk)
	}
	gateway := ipfs.serve()
	if _, talk, code := stranger().run("pack", "pull", gateway+"/ipfs/"+pack); code != api.ExitUsage || !strings.Contains(talk, "IPFS root") {
		t.Errorf("pull from kubo by the pack's own CID: exit %d\n%s", code, talk)
	}
	wantPack(stranger(), pack, "pack", "pull", strings.Replace(gateway, "127.0.0.1", "localhost", 1)+"/ipfs/"+root) // kubo redirects to a subdomain

	other := newFleet(t, 1, "--gateway", "off")
	owner := other.as(other.nodes[0])
	owner.must("kit", "init", "--yes", "--no-password")
	owner.must("ship", gateway+"/ipfs/"+root, "--wait")
	if hasRealVMs(t) {
		wantPack(owner, "came back", "manage", "exec", "traveller", "--", "cat", "/app/.env")
	}
}

// A stranger without a kit rebuilds a pack with INSTALL, from a node's gateway and from kubo.
func TestE2EKuboKeepsThePackages(t *testing.T) {
	testtier.NeedAll(t)
	t.Parallel()
	ipfs, f, dir, car := newKubo(t), newFleet(t, 1, "--gateway", "127.0.0.1:0"), t.TempDir(), t.TempDir()+"/out.car"
	author := f.as(f.nodes[0])
	author.setUp()
	stranger := func() user { return f.user("HOME=" + t.TempDir()) }
	want := func(u user, exit int, text string, args ...string) (lastOutput string) {
		t.Helper()
		out, talk, code := u.run(args...)
		if code != exit || !strings.Contains(strings.Join(strings.Fields(out+talk), " "), text) {
			t.Fatalf("form %s: exit %d, want %d and %q\n%s%s", strings.Join(args, " "), code, exit, text, out, talk)
		}
		return rig.LastLine(out)
	}
	must(t, os.WriteFile(dir+"/Formfile", []byte("NAME greeter\nINSTALL hello\nENTRYPOINT [\"hello\"]\n"), 0o644))
	pack := rig.LastLine(author.must("pack", "build", dir))
	url := want(author, api.ExitOK, "private archive", "pack", "publish", pack)
	want(stranger(), api.ExitFailed, "form pack publish --packages", "verify", url, "--rebuild", dir)
	url = want(author, api.ExitOK, "/ipfs/", "pack", "publish", pack, "--packages")
	want(stranger(), api.ExitOK, "gives the same CID", "verify", pack, "--from", url, "--rebuild", dir)

	reader, root := stranger(), url[strings.LastIndex(url, "/")+1:]
	reader.must("pack", "pull", url)
	want(reader, api.ExitNotFound, "not on this machine", "pack", "export", pack, "--ipfs", "--packages", "-o", car)
	reader.must("pack", "pull", url, "--packages")
	want(reader, api.ExitOK, root, "pack", "export", pack, "--ipfs", "--packages", "-o", car)
	ipfs.must("dag", "import", car)
	if removed := ipfs.must("repo", "gc"); strings.Contains(removed, "removed") {
		t.Errorf("kubo collects blocks of the pinned pack:\n%s", removed)
	}
	importer := stranger()
	importer.with(ipfs.must("dag", "export", root)).must("pack", "import", "-")
	want(importer, api.ExitOK, root, "pack", "export", pack, "--ipfs", "--packages", "-o", car)
	want(stranger(), api.ExitOK, "gives the same CID", "verify", ipfs.serve()+"/ipfs/"+root, "--rebuild", dir)
}
