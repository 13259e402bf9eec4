// Package credential tells by a file's name and first bytes whether it looks like a credential.
//
// This is a guess. It finds no password inside a program or a file of settings.
package credential

import (
	"bytes"
	"path"
	"slices"
	"strings"
)

var (
	names = []string{
		".env", ".netrc", ".npmrc", ".pypirc", ".pgpass", ".git-credentials", ".htpasswd", "credentials", "credentials.json", "kubeconfig",
		"id_rsa", "id_ecdsa", "id_ed25519", "id_dsa", "key.age", "secrets.yaml", "secrets.yml", "secrets.json", "secrets.toml",
		".envrc", ".flaskenv", ".dev.vars", "env.production", "auth.json", "terraform.tfstate.backup",
	}
	prefixes = []string{".env.", ".env-", ".envrc."}
	// paths have names that are ordinary elsewhere.
	paths      = []string{"/.docker/config.json", "/.kube/config"}
	extensions = []string{".env", ".pem", ".key", ".p12", ".pfx", ".jks", ".keystore", ".kdbx", ".ppk", ".password", ".tfstate"}
	// exampleWords mark a file that shows which variables to set, as in .env.example.
	exampleWords = []string{"example", "sample", "template"}
)

// IsName reports whether files with the last parts of this path usually contain a credential.
func IsName(file string) bool {
	name := strings.Trim(strings.ToLower(path.Base(file)), "~#") // as in the backups of editors
	if slices.ContainsFunc(exampleWords, func(w string) bool {
		return slices.Contains([]string{".env." + w, ".env-" + w, ".envrc." + w, w + ".env"}, name)
	}) {
		return false
	}
	return slices.Contains(names, name) || slices.Contains(extensions, path.Ext(name)) ||
		slices.ContainsFunc(prefixes, func(p string) bool { return strings.HasPrefix(name, p) }) ||
		slices.ContainsFunc(paths, func(p string) bool { return strings.HasSuffix("/"+file, p) }) ||
		path.Base(path.Dir(file)) == ".kamal" && strings.HasPrefix(name, "secrets")
}

// HasPrivateKey reports whether a text has the first line of a private key.
func HasPrivateKey(text []byte) bool {
	_, rest, found := bytes.Cut(text, []byte("-----BEGIN "))
	return found && bytes.Contains(rest, []byte("PRIVATE KEY-----"))
}

// Is checks a file's name and the start of its content.
func Is(file string, head []byte) bool { return IsName(file) || HasPrivateKey(head) }

var libraryFolders = []string{
	"/etc/ssl/certs/", "/etc/pki/ca-trust/", "/usr/share/", "/usr/lib/", "/usr/local/lib/", "/node_modules/", "/site-packages/", "/vendor/",
}

// IsInLibrary reports whether a path is in a folder that has many certificates and test keys, and rarely the user's own.
func IsInLibrary(file string) bool {
	return slices.ContainsFunc(libraryFolders, func(folder string) bool { return strings.Contains("/"+file, folder) })
}
