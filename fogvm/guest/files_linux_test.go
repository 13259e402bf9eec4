package guest

import (
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

func makeFiles(t *testing.T, paths ...string) {
	t.Helper()
	for _, p := range paths {
		check(t, os.MkdirAll(filepath.Dir(p), 0o755))
		check(t, os.WriteFile(p, []byte("x"), 0o644))
	}
}

func filesIn(t *testing.T, dir string) (out []string) {
	t.Helper()
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err == nil && !d.IsDir() {
			path, err = filepath.Rel(dir, path)
			out = append(out, path)
		}
		return err
	})
	check(t, err)
	return out
}

// /tmp is emptied at each boot; /var/tmp is not.
func TestTmpIsEmptied(t *testing.T) {
	upper := t.TempDir()
	if err := emptyTmp(upper); err != nil {
		t.Errorf("emptyTmp failed on an empty disk: %v", err)
	}
	makeFiles(t, filepath.Join(upper, "tmp/app.lock"), filepath.Join(upper, "tmp/.X11-unix/X0"), filepath.Join(upper, "var/tmp/kept"))
	check(t, os.Chmod(filepath.Join(upper, "tmp"), fs.ModeSticky|0o777))
	check(t, emptyTmp(upper))
	if got := filesIn(t, upper); !slices.Equal(got, []string{"var/tmp/kept"}) {
		t.Errorf("left: %v", got)
	}
	if info, err := os.Stat(filepath.Join(upper, "tmp")); err != nil || info.Mode() != fs.ModeDir|fs.ModeSticky|0o777 {
		t.Errorf("/tmp: %v, %v", info, err)
	}

	check(t, os.Remove(filepath.Join(upper, "tmp")))
	check(t, os.Symlink("var/tmp", filepath.Join(upper, "tmp")))
	check(t, emptyTmp(upper))
	if _, err := os.Stat(filepath.Join(upper, "var/tmp/kept")); err != nil {
		t.Errorf("emptyTmp followed the /tmp symlink and emptied its target: %v", err)
	}
}

func TestUnchangedFileIsNotRewritten(t *testing.T) {
	path := filepath.Join(t.TempDir(), "hostname")
	inode := func() os.FileInfo {
		t.Helper()
		info, err := os.Stat(path)
		check(t, err)
		return info
	}
	write := func(content string, mode fs.FileMode) {
		t.Helper()
		check(t, writeFile(path, content, mode))
		if data, err := os.ReadFile(path); err != nil || string(data) != content || inode().Mode().Perm() != mode {
			t.Fatalf("%q, %v, %v", data, inode().Mode(), err)
		}
	}
	write("web\n", 0o644)
	before := inode()
	write("web\n", 0o644)
	if !os.SameFile(before, inode()) {
		t.Error("an unchanged file was rewritten")
	}
	write("app\n", 0o644)
	write("app\n", 0o600)
}
