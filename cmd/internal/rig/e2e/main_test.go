//go:build e2e

package e2e

import (
	"bytes"
	"cmp"
	"crypto/ed25519"
	"os"
	"path/filepath"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
)

// noRegistry keeps tests from real registries: nothing can listen on port 0.
const noRegistry = "*=127.0.0.1:0"

func TestMain(m *testing.M) {
	if err := os.Setenv(packer.MirrorsVariable, noRegistry); err != nil { // the programs inherit it
		panic(err)
	}
	m.Run()
}

// must fails the test on an error in its set-up.
func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func writeProjectFile(t *testing.T, name, text string) {
	t.Helper()
	must(t, cmp.Or(os.MkdirAll(filepath.Dir(name), 0o755), os.WriteFile(name, []byte(text), 0o644)))
}

func testKey(n byte) ed25519.PrivateKey { return ed25519.NewKeyFromSeed(bytes.Repeat([]byte{n}, 32)) }

func stringOrEmpty(s *string) string {
	if s == nil {
		return ""
	}
	return *s
}
