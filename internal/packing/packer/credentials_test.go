package packer

import (
	"testing"
)

func TestCredentialNames(t *testing.T) {
	t.Parallel()
	for name, want := range map[string]bool{
		"id_rsa": true, ".env": true, ".env.production": true, "server.PEM": true, "tls.key": true, "hello.py": false,
		"id_rsa.pub": false, "environment": false, "keyboard.go": false, "kubeconfig": true,
	} {
		if got := IsCredentialFile(name); got != want {
			t.Errorf("secretFile(%q) = %v", name, got)
		}
	}
	for name, want := range map[string]bool{"DB_PASSWORD": true, "github_token": true, "PATH": false, "MODE": false} {
		if got := isCredentialName(name); got != want {
			t.Errorf("secretName(%q) = %v", name, got)
		}
	}
}
