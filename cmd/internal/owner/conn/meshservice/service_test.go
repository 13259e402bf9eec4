package meshservice

import (
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/conn/meshjoin"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newMachine returns a machine in a folder, whose systemctl does nothing, and the files for a service.
func newMachine(t *testing.T) (Machine, Files) {
	root, err := filepath.EvalSymlinks(t.TempDir())
	must(t, err)
	m, bin := Machine{Root: root}, t.TempDir()
	for _, dir := range []string{unitDir, "/run/systemd/system", "/usr/local"} {
		must(t, os.MkdirAll(m.Root+dir, 0o755))
	}
	must(t, os.WriteFile(bin+"/systemctl", []byte("#!/bin/sh\n"), 0o755))
	t.Setenv("PATH", bin)
	return m, Files{Program: bin + "/systemctl", Secret: []byte("secret")}
}

func service(name string) Service {
	return Service{Interface: name, Zone: "dev.formation.cloud"}
}

func TestInstallAndRemove(t *testing.T) {
	m, files := newMachine(t)
	install := func(s Service, want bool) {
		t.Helper()
		if changed, err := m.Install(t.Context(), s, files); err != nil || changed != want {
			t.Fatalf("Install(%s) = %v, %v; want %v", s.Interface, changed, err, want)
		}
	}
	first, second := service("form0"), service("form1")
	install(first, true)
	install(first, false)
	first.Incoming = true
	install(first, true)
	must(t, os.Chmod(m.Root+"/usr/local", 0o775)) // as for the group staff on older Debian
	install(second, true)
	if unit, err := os.ReadFile(m.unitFile(second)); err != nil || !strings.Contains(string(unit), "ExecStart="+m.file("form1", "form")+" ") {
		t.Errorf("the unit runs a program that others can replace: %v\n%s", err, unit)
	}
	if info, err := os.Stat(m.file("form0", "device.json")); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("the device's key: %v, %v", info, err)
	}

	must(t, m.Remove(t.Context(), second))
	if s, secret, err := m.Load("form0"); err != nil || s != first || string(secret) != "secret" {
		t.Errorf("after the other service was removed: %+v, %q, %v", s, secret, err)
	}
	must(t, os.Chmod(m.Root+stateDir, 0o777))
	if _, _, err := m.Load("form0"); err == nil {
		t.Error("the service reads settings that others can replace")
	}
	must(t, m.Remove(t.Context(), first))
	must(t, filepath.WalkDir(m.Root, func(path string, d fs.DirEntry, err error) error {
		if err == nil && (!d.IsDir() || d.Name() == "form-mesh") {
			t.Errorf("%s remains", path)
		}
		return err
	}))
}

func TestFollowsOnlyAFormOfRoot(t *testing.T) {
	m, _ := newMachine(t)
	for path, script := range map[string]string{"/usr/bin/form": "", "/usr/bin/older": "exit 2", "/opt/shared/form": "", "/media/form": ""} {
		must(t, os.MkdirAll(filepath.Dir(m.Root+path), 0o755))
		must(t, os.WriteFile(m.Root+path, []byte("#!/bin/sh\n"+script), 0o755))
	}
	must(t, os.Chmod(m.Root+"/opt/shared", 0o777))
	for link, target := range map[string]string{"/usr/bin/link": "form", "/usr/bin/out": "../../opt/shared/form", "/opt/shared/in": m.Root + "/usr/bin/form", "/usr/bin/loop": "loop"} {
		must(t, os.Symlink(target, m.Root+link))
	}
	for path, want := range map[string]bool{
		"/usr/bin/form": true, "/usr/bin/link": true, "/usr/bin/older": false, "/usr/bin/moved": false, "/usr/bin/out": false,
		"/usr/bin/loop": false, "/opt/shared/form": false, "/opt/shared/in": false, "/media/form": false,
	} {
		if got := m.FollowsSource(t.Context(), Service{Source: m.Root + path}); got != want {
			t.Errorf("%s: %v, want %v", path, got, want)
		}
	}
}

// OpenSSH reads the settings, offers the kit's key only to the zone, and keeps its own keys.
func TestSSHSettings(t *testing.T) {
	me, err := exec.Command("id", "-un").Output()
	if _, missing := exec.LookPath("ssh"); err != nil || missing != nil {
		t.Skip("needs ssh and a user with a name")
	}
	user := strings.TrimSpace(string(me))
	for _, c := range []struct {
		login  Login
		host   string
		offers bool
	}{
		{Login{user, "/home/zoë k/kit"}, "web.zone", true}, {Login{user, "/kit"}, "example.org", false}, {Login{"another", "/kit"}, "web.zone", false},
		{Login{user, "/kit\"\nProxyCommand x"}, "web.zone", false}, {Login{user, "/%kit"}, "web.zone", false}, {Login{"*", "/kit"}, "web.zone", false},
	} {
		file := filepath.Join(t.TempDir(), "config")
		must(t, os.WriteFile(file, []byte(sshText("zone", c.login)), 0o600))
		b, err := exec.Command("ssh", "-G", "-F", file, c.host).CombinedOutput()
		out := string(b)
		if err != nil || strings.Contains(out, "kit\n") != c.offers || !strings.Contains(out, "id_ed25519\n") || strings.Contains(out, meshjoin.KnownHosts) != (c.host == "web.zone") {
			t.Errorf("%+v: %v\n%s", c, err, out)
		}
	}
}
