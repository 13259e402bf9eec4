package guest

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/formthefog/formation/store/run"
)

func TestSysctlsAreSetOrNamed(t *testing.T) {
	root := t.TempDir()
	putFile(t, "4096\n", root, "net/core/somaxconn")
	check(t, applySysctls(root, []run.Sysctl{{Name: "net.core.somaxconn", Value: "77"}}))
	if got, err := os.ReadFile(filepath.Join(root, "net/core/somaxconn")); string(got) != "77\n" {
		t.Errorf("%q, %v", got, err)
	}
	for name, want := range map[string]string{"net.core.typo": "has no parameter net.core.typo", "net.core": "refuses net.core=1"} {
		if err := applySysctls(root, []run.Sysctl{{Name: name, Value: "1"}}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", name, err)
		}
	}
}
