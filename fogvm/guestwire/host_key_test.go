package guestwire

import (
	"strings"
	"testing"
)

func TestHostKey(t *testing.T) {
	seed := NewHostKeySeed()
	file, err := seed.EncodeFile()
	check(t, err)
	again, err := ParseHostKey(file)
	if err != nil || again.Public() != seed.Public() || !strings.HasPrefix(seed.Public(), "ssh-ed25519 ") {
		t.Errorf("%q, %q, %v", seed.Public(), again.Public(), err)
	}
}
