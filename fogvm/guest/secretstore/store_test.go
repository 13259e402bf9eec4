package secretstore

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/fogvm/guest/login"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/store/run"
)

func formatFolder(t *testing.T, dir string) string {
	t.Helper()
	list, err := os.ReadDir(dir)
	check(t, err)
	var out strings.Builder
	for _, e := range list {
		info, err := e.Info()
		check(t, err)
		b, err := os.ReadFile(filepath.Join(dir, e.Name()))
		check(t, err)
		fmt.Fprintf(&out, "%s %v %q\n", e.Name(), info.Mode(), b)
	}
	return out.String()
}

func TestSecretStore(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "secrets")
	me := login.Account{UID: os.Getuid(), GID: os.Getgid()}
	v := &Store{Dir: dir}
	a, b := guestwire.Secret{Name: "A", Value: []byte("1\n")}, guestwire.Secret{Name: "tls.key", Value: []byte{0, 1}}
	check(t, v.ReplaceAll([]guestwire.Secret{a, b}))
	if _, err := os.Stat(dir); err == nil {
		t.Fatal("the secrets folder was created before its owner was known")
	}
	check(t, v.SetReader(me, FileMode(guestwire.Config{})))
	if got, want := formatFolder(t, dir), "A -r-------- \"1\\n\"\ntls.key -r-------- \"\\x00\\x01\"\n"; got != want {
		t.Errorf("holds\n%swant\n%s", got, want)
	}
	// A reader with an open file keeps the old value; a new reader gets the new one.
	old, err := os.Open(filepath.Join(dir, "A"))
	check(t, err)
	defer old.Close()
	kept, err := os.Stat(filepath.Join(dir, "tls.key"))
	check(t, err)
	// A leftover of an interrupted write does no harm.
	check(t, os.WriteFile(filepath.Join(dir, ".A.new"), []byte("part"), 0o600))
	a.Value = []byte("2")
	check(t, v.ReplaceAll([]guestwire.Secret{a, b}))
	if got, want := formatFolder(t, dir), "A -r-------- \"2\"\ntls.key -r-------- \"\\x00\\x01\"\n"; got != want {
		t.Errorf("holds\n%swant\n%s", got, want)
	}
	buf := make([]byte, 8)
	if n, err := old.Read(buf); err != nil || string(buf[:n]) != "1\n" {
		t.Errorf("an already open secret file changed: %q, %v", buf[:n], err)
	}
	if again, err := os.Stat(filepath.Join(dir, "tls.key")); err != nil || !os.SameFile(kept, again) {
		t.Errorf("a secret that did not change was replaced: %v", err)
	}
	if err := v.ReplaceAll(nil); err != nil || formatFolder(t, dir) != "" {
		t.Errorf("after all secrets were removed: error %v, remaining files: %s", err, formatFolder(t, dir))
	}
	bad := []guestwire.Secret{{Name: "../x"}, {Name: ".x"}, {Name: ""}, {Name: "ok", Value: []byte("v")}}
	if err := v.ReplaceAll(bad); err == nil || !strings.Contains(err.Error(), `"../x"`) || formatFolder(t, dir) != "ok -r-------- \"v\"\n" {
		t.Errorf("bad names: %v, %s", err, formatFolder(t, dir))
	}
}

// Only valid variables are passed on, and they override the pack's.
func TestSecretVariables(t *testing.T) {
	v := &Store{}
	if err := v.ReplaceAll([]guestwire.Secret{
		{Name: "DB", Value: []byte("secret"), Env: true}, {Name: "FILE", Value: []byte("x")},
		{Name: "tls.key", Value: []byte("x"), Env: true}, {Name: "ZERO", Value: []byte{0}, Env: true},
	}); err != nil {
		t.Fatal(err)
	}
	env, err := login.NewGuestEnvironment(guestwire.Config{Env: []guestwire.EnvVar{{Key: "DB", Value: "default"}, {Key: "A", Value: "1"}}})
	check(t, err)
	got := env.ForEntrypoint(login.Account{Name: "root"}, guestwire.Config{}, v.EnvVariables()...)
	for _, want := range []string{"DB=secret", "A=1"} {
		if !slices.Contains(got, want) {
			t.Errorf("%s is missing in %q", want, got)
		}
	}
	if n := len(slices.DeleteFunc(got, func(kv string) bool { return !strings.HasPrefix(kv, "DB=") && !strings.Contains(kv, "x") })); n != 1 {
		t.Errorf("%d variables come from secrets, want 1: %q", n, got)
	}
	for what, text := range map[string]string{"/etc/environment": env.EnvironmentFile(), "the profile": env.ProfileScript()} {
		if strings.Contains(text, "secret") {
			t.Errorf("%s holds a secret:\n%s", what, text)
		}
	}
}

func TestBundledVariablesChangeWhole(t *testing.T) {
	bundle := func(vars map[string]string) (out []guestwire.Secret) {
		parts, err := run.PackVariables(vars, 20)
		check(t, err)
		for n, p := range parts {
			out = append(out, guestwire.Secret{Name: run.VariablesSecret(n), Value: p, Env: true})
		}
		return out
	}
	old, next := bundle(map[string]string{"A": "old", "EMPTY": "", "discovery.type": "two\nlines"}), bundle(map[string]string{"A": "new"})
	v := &Store{Dir: t.TempDir()}
	check(t, v.SetReader(login.Account{UID: os.Getuid(), GID: os.Getgid()}, FileMode(guestwire.Config{Image: "postgres"})))
	const before = "A=old,EMPTY=,discovery.type=two\nlines"
	for n, step := range []struct {
		secrets []guestwire.Secret
		whole   bool
		want    string
	}{
		{old, true, before},
		{slices.Concat(next[:1], old[1:]), false, before},
		{next[1:], false, before},
		{slices.Concat(next, old[len(next):]), true, "A=new"},
		{append([]guestwire.Secret{{Name: "A", Value: []byte("own"), Env: true}}, next...), true, "A=new,A=own"},
	} {
		err := v.ReplaceAll(step.secrets)
		if got := strings.Join(v.EnvVariables(), ","); (err == nil) != step.whole || got != step.want {
			t.Errorf("step %d: %q, %v", n, got, err)
		}
	}
	if got := formatFolder(t, v.Dir); got != "A -r--r--r-- \"own\"\n" {
		t.Errorf("wrong secret files for an image:\n%s", got)
	}
}

func TestEachServiceGetsOnlyItsSecrets(t *testing.T) {
	parts, err := run.PackVariables(map[string]string{"A": "web", run.ServiceVariable("worker", "A"): "worker", run.ServiceVariable("worker2", "B"): "other"}, 4096)
	check(t, err)
	all := []guestwire.Secret{
		{Name: run.VariablesSecret(0), Value: parts[0], Env: true},
		{Name: "key", Value: []byte("web")}, {Name: run.ServiceSecret("worker", "key"), Value: []byte("worker")},
	}
	for service, want := range map[string]string{"web": "[A=web] key=web", "worker": "[A=worker] key=worker", "cron": "[]"} {
		secrets, err := guestwire.SecretsOfService(all, service, service == "web", []string{"key"})
		check(t, err)
		var store Store
		check(t, store.ReplaceAll(secrets))
		got := fmt.Sprint(store.EnvVariables())
		for _, s := range store.secrets {
			got += fmt.Sprintf(" %s=%s", s.Name, s.Value)
		}
		if got != want {
			t.Errorf("%s gets %s, want %s", service, got, want)
		}
	}
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
