package nodekeys

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/keystore"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func TestEncryptingLeavesNoPlainCopy(t *testing.T) {
	dir, p := t.TempDir(), NewPassword([]byte("secret"), "a test")
	path, link := filepath.Join(dir, Root), filepath.Join(t.TempDir(), Root)
	key := must(Create(path, Password{}))
	if err := errors.Join(os.WriteFile(filepath.Join(dir, ".root.key-123"), must(os.ReadFile(path)), 0o600), os.Symlink(path, link)); err != nil {
		t.Fatal(err)
	}
	plain := must(os.Open(path))
	defer plain.Close()
	if err := Rewrite(link, key, p); err != nil {
		t.Fatal(err)
	}
	if left := bytes.Trim(must(io.ReadAll(plain)), "\x00"); len(left) > 0 || len(must(os.ReadDir(dir))) != 1 {
		t.Errorf("the old file still has %q; the folder has %v", left, must(os.ReadDir(dir)))
	}
	if got, encrypted, err := Load(path, p); err != nil || !encrypted || !got.Equal(key) {
		t.Errorf("Load: encrypted %v, %v", encrypted, err)
	}
	if _, _, err := Load(path, Password{}); !errors.Is(err, ErrNoPassword) {
		t.Errorf("without a password: %v", err)
	}
	if _, _, err := Load(path, NewPassword([]byte("wrong"), "")); !errors.Is(err, keystore.ErrPassword) {
		t.Errorf("with a wrong password: %v", err)
	}
}

func TestABackupByAHardLinkSurvives(t *testing.T) {
	dir := t.TempDir()
	path, backup := filepath.Join(dir, Root), filepath.Join(dir, "backup")
	key := must(Create(path, Password{}))
	if err := errors.Join(os.Link(path, backup), Rewrite(path, key, NewPassword([]byte("secret"), ""))); err != nil {
		t.Fatal(err)
	}
	if got, _, err := Load(backup, Password{}); err != nil || !got.Equal(key) {
		t.Errorf("the backup: %v", err)
	}
}

func TestALinkToAMissingKeyIsNotReplaced(t *testing.T) {
	path := filepath.Join(t.TempDir(), Node)
	if err := os.Symlink("unmounted/node.key", path); err != nil {
		t.Fatal(err)
	}
	if _, err := Create(path, Password{}); err == nil {
		t.Error("a new key has replaced the link")
	}
}

func TestFindPassword(t *testing.T) {
	dir := t.TempDir()
	file, empty := filepath.Join(dir, "file"), filepath.Join(dir, "empty")
	for path, text := range map[string]string{file: "from file \r\n", empty: "\n", filepath.Join(dir, Credential): "credential"} {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	type env = map[string]string
	for _, tt := range []struct {
		file string
		env  env
		want string // "!" for an error
	}{
		{"", nil, ""},
		{"", env{"PASSWORD": "shared", "CREDENTIALS_DIRECTORY": t.TempDir()}, "shared"},
		{"", env{"PASSWORD": "shared", "FORMD_PASSWORD": "mine"}, "mine"},
		{"", env{"FORMD_PASSWORD": "mine", "CREDENTIALS_DIRECTORY": dir}, "credential"},
		{file, env{"CREDENTIALS_DIRECTORY": dir}, "from file "},
		{Off, env{"PASSWORD": "shared"}, ""},
		{empty, env{"PASSWORD": "shared"}, "!"},
		{file + "-missing", env{"PASSWORD": "shared"}, "shared"},
		{file + "-missing", nil, "!"},
	} {
		p, err := FindPassword(tt.file, func(name string) string { return tt.env[name] })
		if got := string(p.text); err == nil && got != tt.want || err != nil && tt.want != "!" {
			t.Errorf("%q, %v: got %q, %v; want %q", tt.file, tt.env, got, err, tt.want)
		}
		if shown := fmt.Sprintf("%v %#v %s", p, p, p); p.IsSet() && strings.Contains(shown, tt.want) {
			t.Errorf("the password is printed: %s", shown)
		}
	}
}
