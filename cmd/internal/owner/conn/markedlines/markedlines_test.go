package markedlines

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestOnlyOwnLinesChange(t *testing.T) {
	dir := t.TempDir()
	target, f := filepath.Join(dir, "target"), File{Path: filepath.Join(dir, "hosts"), Lock: filepath.Join(dir, "lock")}
	const own = "127.0.0.1\tlocalhost\r\n\n# form net join is mentioned\n"
	if err := os.WriteFile(target, []byte(own), 0o640); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(target, f.Path); err != nil {
		t.Fatal(err)
	}
	has := func(err error, want string) {
		t.Helper()
		if got, _ := os.ReadFile(target); err != nil || string(got) != want {
			t.Fatalf("%v; the file is\n%s\nwant\n%s", err, got, want)
		}
	}
	const a, b, c = "10.0.0.1 a # form net join: form0\n", "10.0.0.2 b # form net join: form01\n", "10.0.0.3 c # form net join: form0\n"
	has(f.Set("form0", []string{"10.0.0.1 a"}), own+a)
	has(f.Set("form01", []string{"10.0.0.2 b"}), own+a+b)
	has(f.Set("form0", []string{"10.0.0.3 c", "10.0.0.1 a"}), own+c+a+b)
	before, _ := os.Stat(target)
	has(f.Set("form01", []string{"10.0.0.2 b"}), own+c+a+b)
	if after, _ := os.Stat(target); !os.SameFile(before, after) || after.Mode().Perm() != 0o640 {
		t.Errorf("the file was written without a change, or has lost its mode: %v", after.Mode())
	}
	if err := f.Set("form0", []string{"10.0.0.1 a\n10.0.0.1 bank.example"}); err == nil {
		t.Error("a line with a line break was accepted")
	}
	has(f.RemoveIf(func(name string) bool { return name == "form01" }), own+c+a)
	has(f.Set("form0", nil), own)
}

func FuzzReplaceLines(f *testing.F) {
	for _, text := range []string{"", "::1 localhost", "a\r\nb # form net join: form0\r\nc", "x # form net join: form1"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		lines := []string{"10.0.0.1 a", "10.0.0.2 b"}
		set := replaceLines(text, "form0", lines)
		if again := replaceLines(set, "form0", lines); again != set {
			t.Errorf("a repetition changed %q to %q", set, again)
		}
		got, want := replaceLines(set, "form0", nil), replaceLines(text, "form0", nil)
		if strings.TrimSuffix(got, "\n") != strings.TrimSuffix(want, "\n") {
			t.Errorf("the other lines are %q, want %q", got, want)
		}
	})
}
