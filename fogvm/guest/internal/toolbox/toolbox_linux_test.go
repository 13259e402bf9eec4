package toolbox

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// This machine stands in for the base.
func TestToolsRunUnderTheirOwnName(t *testing.T) {
	for want, words := range map[string][]string{
		"sh []\n": {"sh", "-c", `echo "$0 [$LD_PRELOAD$LD_LIBRARY_PATH]"`},
		"zcat":    {"zcat", "--version"}, // a script
	} {
		argv, err := Command("/", words[0], words[1:])
		if err != nil {
			t.Fatal(err)
		}
		cmd := exec.Command(argv[0], argv[1:]...)
		cmd.Env = Environ("/", []string{"LD_PRELOAD=/lib/of/the/image.so"})
		if out, err := cmd.CombinedOutput(); err != nil || !strings.HasPrefix(string(out), want) {
			t.Errorf("%q: %v, %q", argv, err, out)
		}
	}
}

func TestToolsAreLookedUpInTheBaseAlone(t *testing.T) {
	root := t.TempDir()
	if err := os.Symlink("/bin", filepath.Join(root, "elsewhere")); err != nil {
		t.Fatal(err)
	}
	if err := os.Mkdir(filepath.Join(root, "usr"), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink("../elsewhere", filepath.Join(root, "usr/bin")); err != nil {
		t.Fatal(err)
	}
	if argv, err := Command(root, "ls", nil); err == nil || !strings.Contains(err.Error(), "form base build") {
		t.Errorf("got %q, %v", argv, err)
	}
}
