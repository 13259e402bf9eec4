package packer

import (
	"testing"
)

func TestCredentialNames(t *testing.T) {
	t.Parallel()
	for name, want := range map[string]bool{"DB_PASSWORD": true, "github_token": true, "PATH": false, "MODE": false} {
		if got := isCredentialName(name); got != want {
			t.Errorf("secretName(%q) = %v", name, got)
		}
	}
}
