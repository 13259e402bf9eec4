package guest

import (
	"bytes"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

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
	me := account{UID: os.Getuid(), GID: os.Getgid()}
	v := &secretStore{dir: dir}
	a, b := Secret{Name: "A", Value: []byte("1\n")}, Secret{Name: "tls.key", Value: []byte{0, 1}}
	check(t, v.replaceAll([]Secret{a, b}))
	if _, err := os.Stat(dir); err == nil {
		t.Fatal("the secrets folder was created before its owner was known")
	}
	check(t, v.setReader(me, secretMode(Config{})))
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
	check(t, v.replaceAll([]Secret{a, b}))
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
	if err := v.replaceAll(nil); err != nil || formatFolder(t, dir) != "" {
		t.Errorf("after all secrets were removed: error %v, remaining files: %s", err, formatFolder(t, dir))
	}
	bad := []Secret{{Name: "../x"}, {Name: ".x"}, {Name: ""}, {Name: "ok", Value: []byte("v")}}
	if err := v.replaceAll(bad); err == nil || !strings.Contains(err.Error(), `"../x"`) || formatFolder(t, dir) != "ok -r-------- \"v\"\n" {
		t.Errorf("bad names: %v, %s", err, formatFolder(t, dir))
	}
}

// Only valid variables are passed on, and they override the pack's.
func TestSecretVariables(t *testing.T) {
	v := &secretStore{}
	if err := v.replaceAll([]Secret{
		{Name: "DB", Value: []byte("secret"), Env: true}, {Name: "FILE", Value: []byte("x")},
		{Name: "tls.key", Value: []byte("x"), Env: true}, {Name: "ZERO", Value: []byte{0}, Env: true},
	}); err != nil {
		t.Fatal(err)
	}
	env, err := newEnvironment([]EnvVar{{Key: "DB", Value: "default"}, {Key: "A", Value: "1"}})
	check(t, err)
	got := env.forEntrypoint(account{Name: "root"}, Config{}, v.envVariables()...)
	for _, want := range []string{"DB=secret", "A=1"} {
		if !slices.Contains(got, want) {
			t.Errorf("%s is missing in %q", want, got)
		}
	}
	if n := len(slices.DeleteFunc(got, func(kv string) bool { return !strings.HasPrefix(kv, "DB=") && !strings.Contains(kv, "x") })); n != 1 {
		t.Errorf("%d variables come from secrets, want 1: %q", n, got)
	}
	for what, text := range map[string]string{"/etc/environment": env.environmentFile(), "the profile": env.profileScript()} {
		if strings.Contains(text, "secret") {
			t.Errorf("%s holds a secret:\n%s", what, text)
		}
	}
}

func TestSecretDoesNotShowItself(t *testing.T) {
	s := Secret{Name: "DB", Value: []byte("hunter2")}
	var log bytes.Buffer
	slog.New(slog.NewTextHandler(&log, nil)).Info("x", "secret", s, "all", []Secret{s})
	held := struct{ S []Secret }{[]Secret{s}}
	text := log.String() + fmt.Sprint(s, held) + fmt.Sprintf("%v %+v %#v %s", held, held, held, s)
	if strings.Contains(text, "hunter2") || strings.Contains(text, "104 117") || strings.Contains(text, "0x68") {
		t.Errorf("shows itself: %s", text)
	}
}

func TestBundledVariablesChangeWhole(t *testing.T) {
	bundle := func(vars map[string]string) (out []Secret) {
		parts, err := run.PackVariables(vars, 20)
		check(t, err)
		for n, p := range parts {
			out = append(out, Secret{Name: run.VariablesSecret(n), Value: p, Env: true})
		}
		return out
	}
	old, next := bundle(map[string]string{"A": "old", "EMPTY": "", "discovery.type": "two\nlines"}), bundle(map[string]string{"A": "new"})
	v := &secretStore{dir: t.TempDir()}
	check(t, v.setReader(account{UID: os.Getuid(), GID: os.Getgid()}, secretMode(Config{Settings: run.Settings{Image: "postgres"}})))
	const before = "A=old,EMPTY=,discovery.type=two\nlines"
	for n, step := range []struct {
		secrets []Secret
		whole   bool
		want    string
	}{
		{old, true, before},
		{slices.Concat(next[:1], old[1:]), false, before},
		{next[1:], false, before},
		{slices.Concat(next, old[len(next):]), true, "A=new"},
		{append([]Secret{{Name: "A", Value: []byte("own"), Env: true}}, next...), true, "A=new,A=own"},
	} {
		err := v.replaceAll(step.secrets)
		if got := strings.Join(v.envVariables(), ","); (err == nil) != step.whole || got != step.want {
			t.Errorf("step %d: %q, %v", n, got, err)
		}
	}
	if got := formatFolder(t, v.dir); got != "A -r--r--r-- \"own\"\n" {
		t.Errorf("wrong secret files for an image:\n%s", got)
	}
}
