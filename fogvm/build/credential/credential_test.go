package credential

import "testing"

func TestNames(t *testing.T) {
	t.Parallel()
	for name, want := range map[string]bool{
		"id_rsa": true, "app/.env": true, ".env.production": true, "prod.env": true, "server.PEM": true, "tls.key": true, "kubeconfig": true,
		".env~": true, ".env-prod": true, ".envrc": true, "ci.key.password": true, ".kamal/secrets": true, "app/.docker/config.json": true,
		".kamal/secrets.production": true, ".kamal/secrets-common": true, ".envrc.local": true, "#.env#": true,
		".envrc.example": false, ".kamal/hooks": false, "config.json": false, ".env-example": false,
		"hello.py": false, "id_rsa.pub": false, "environment": false, "keyboard.go": false, ".env.example": false, "sample.env": false, ".env/bin/python": false,
	} {
		if got := IsName(name); got != want {
			t.Errorf("IsName(%q) = %v", name, got)
		}
	}
}
