package wgtest

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

// NewQuick prepares wg-quick with a configuration in a namespace, using WireGuard in user space.
func NewQuick(t *testing.T, ns *Namespace, name, text string, env ...string) (quick func(verb string)) {
	t.Helper()
	dir := t.TempDir()
	userspace := filepath.Join(dir, "wireguard-go")
	if out, err := exec.CommandContext(t.Context(), "go", "build", "-o", userspace, "golang.zx2c4.com/wireguard").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	conf := filepath.Join(dir, name+".conf")
	if err := os.WriteFile(conf, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return func(verb string) {
		t.Helper()
		cmd := ns.Command(t.Context(), "wg-quick", verb, conf)
		cmd.Env = append(append(os.Environ(), env...), "WG_QUICK_USERSPACE_IMPLEMENTATION="+userspace)
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("wg-quick %s: %v\n%s\n%s", verb, err, out, text)
		}
	}
}
