//go:build e2e

package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/attention"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// listRemedies returns the first command that form ls --attention has for each finding of these kinds.
func (u user) listRemedies(kinds ...string) (commands []string) {
	var found []struct {
		Kind     string
		Remedies []struct{ Command string }
	}
	out, _, _ := u.run("ls", "--attention", "--json")
	must(u.f.t, json.Unmarshal([]byte(out), &found))
	for _, f := range found {
		if slices.Contains(kinds, f.Kind) {
			commands = append(commands, f.Remedies[0].Command)
		}
	}
	slices.Sort(commands)
	return commands
}

// After an upgrade from bac285a6, apps keep running and reaching each other, until the owner closes what was open.
func TestE2EUpgradeNamesWhatIsOpen(t *testing.T) {
	testtier.NeedAll(t)
	t.Parallel()
	if !hasRealVMs(t) {
		t.Skip("needs guests")
	}
	f, dir := emptyFleet(t), t.TempDir()
	today := f.bin
	f.bin = programsOf(t, lastRelease)
	f.env = append(f.env, packer.MirrorsVariable+"=*="+serveShopImages(t))
	f.startNodes(2)
	oldForm := f.as(f.nodes[0])
	oldForm.setUp()
	for _, project := range []string{"shop", "blog"} {
		writeProjectFile(t, filepath.Join(dir, project+".yaml"), "name: "+project+"\n"+separateCompose)
		oldForm.must("up", "-d", "-f", filepath.Join(dir, project+".yaml"))
	}
	oldForm.must("ship", "web:1", "--name", "report", "--replicas", "1", "--memory", "192M", "--command", "busybox sleep 1d", "--env", "TOKEN=tulip", "--wait")
	oldForm.must("jobs", "add", "report", "greet", "@yearly", "--", "busybox", "echo", "daisy")
	f.bin = today
	u, other := f.as(f.nodes[0]), f.newOutsider("other", f.nodes[0])
	fetch := func(from string) error {
		return u.try("exec", from, "--", "busybox", "timeout", "3", "busybox", "wget", "-qO-", "http://shop-db.dev.formation.cloud:8080/version")
	}
	bootsOf := func() (all string) {
		for _, name := range []string{"shop-db", "blog-db", "report"} {
			all += u.must("exec", name, "--", "busybox", "cat", "/proc/sys/kernel/random/boot_id")
		}
		return all
	}
	boots := bootsOf()
	for n, m := range f.nodes {
		m.kill() // SIGTERM would stop the VMs of a test's node
		m.run()
		f.eventually(bootTime, "the apps to reach each other", func() error {
			if older := u.listRemedies(attention.NodeOlder); len(older) != len(f.nodes)-n-1 {
				return fmt.Errorf("for older nodes: %q", older)
			}
			return errors.Join(fetch("blog-db"), fetch("report"))
		})
		if bootsOf() != boots {
			t.Fatal("the upgrade has restarted an app")
		}
	}
	if _, talk, code := other.run("pack", "pull", u.instance("report").Pack); code != api.ExitNotAllowed {
		t.Errorf("another owner pulls an earlier pack: exit %d: %s", code, talk)
	}
	u.must("up", "-d", "-f", filepath.Join(dir, "shop.yaml"))
	f.eventually(bootTime, "the project to keep its peers", func() error { return fetch("blog-db") })

	commands := u.listRemedies(attention.PlainVariables, attention.OpenProject)
	want := []string{"form update blog-db --network project", "form update report --seal-variables", "form update shop-db --network project,shop_default"}
	t.Log(u.run("ls", "--attention"))
	if !slices.Equal(commands, want) {
		t.Fatalf("form ls --attention has the commands %q, want %q", commands, want)
	}
	for _, command := range commands {
		u.must(strings.Fields(command)[1:]...)
	}
	if left := u.listRemedies(attention.PlainVariables, attention.OpenProject); len(left) > 0 {
		t.Errorf("still open: %q", left)
	}
	f.eventually(time.Minute, "the project to close", func() error {
		if fetch("blog-db") == nil || fetch("report") == nil {
			return errors.New("another instance reaches it")
		}
		return fetch("shop-db")
	})
	if got := u.must("exec", "report", "--", "sh", "-c", "echo $TOKEN") + u.must("jobs", "run", "report", "greet"); got != "tulip\ndaisy\n" {
		t.Errorf("the variable and the job give %q", got)
	}
	if seen := other.must("inspect", "--json", u.instance("report").ID); strings.Contains(seen, "tulip") || strings.Contains(seen, "daisy") {
		t.Errorf("another owner still reads the values: %s", seen)
	}
}
