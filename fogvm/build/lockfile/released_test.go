package lockfile

import (
	"bytes"
	"encoding/hex"
	"os"
	"testing"
)

// Lock.Format of 0381f0be wrote the file, with invented hashes. Packs record the digest, so it must not change.
func TestReleasedLock(t *testing.T) {
	text, err := os.ReadFile("testdata/released/0381f0be.lock")
	if err != nil {
		t.Fatal(err)
	}
	l, err := Parse("Formfile.lock", text)
	if err != nil || !bytes.Equal(l.Format(), text) {
		t.Fatalf("the lock does not survive a build: %+v, %v", l, err)
	}
	const want = "62e094500dc92b3c932afc0b219cb2d6fa0a9eaa0f84efc6d668e4a9422f7d25"
	if got := hex.EncodeToString(l.Installs[0].Digest()); got != want {
		t.Errorf("the digest is %s, want %s", got, want)
	}
}
