package mcpserver

import (
	"crypto/ed25519"
	"os"
	"path/filepath"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/keystore"
)

func TestPathsStayInTheFolder(t *testing.T) {
	top := t.TempDir()
	place := func(name string) string {
		must(t, os.MkdirAll(filepath.Dir(filepath.Join(top, name)), 0o700))
		return filepath.Join(top, name)
	}
	for name, text := range map[string]string{
		"outside/Formfile": "", "outside/image.tar": "", "project-2/Formfile": "", "project/image.tar": "", "project/notes": "",
		"project/app/Formfile": "NAME app", "project/home/kit/config.toml": "", "project/layout/oci-layout": "",
		"project/from/Formfile": "FROM ./sub/image.tar\nNAME app", "project/tagged/Formfile": "FROM ./sub/image.tar:v1\nNAME app",
		"project/encrypted/deep/any": "-----BEGIN AGE ENCRYPTED FILE-----\n",
	} {
		must(t, os.WriteFile(place(name), []byte(text), 0o600))
	}
	for name, target := range map[string]string{
		"project/out": "outside", "project/in": "project/app", "project/to-kit": "project/home/kit", "project/linked/Formfile": "outside/Formfile",
		"project/app/venv/python": "outside/Formfile", "project/from/sub": "outside", "project/tagged/sub/image.tar": "outside/image.tar",
		"project/layout/blobs/x": "outside/image.tar", "project/out.tar": "outside/image.tar",
	} {
		must(t, os.Symlink(filepath.Join(top, target), place(name)))
	}
	must(t, keystore.Save(place("project/ci/deep/ci.key"), ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)), nil))

	s := &Server{cfg: Config{Folder: place("project"), Private: []string{place("project/home/kit"), place("missing")}}}
	for want, paths := range map[int][]string{
		api.ExitOK:       {"app", "in", "image.tar", place("project/app"), "app/../app"},
		api.ExitNotFound: {"missing", "-"},
		api.ExitUsage:    {"notes"},
		api.ExitNotAllowed: {
			"..", "../outside", "../project-2", "../missing", place("outside"), "out", "out.tar", "linked", "from", "tagged", "layout",
			"", "home", "home/kit", "home/kit/config.toml", "to-kit", "ci", "encrypted",
		},
	} {
		for _, path := range paths {
			if _, err := s.findSource(t.Context(), path); client.ExitCode(err) != want {
				t.Errorf("%q: got %v, want exit code %d", path, err, want)
			}
		}
	}
	if _, err := new(Server).findSource(t.Context(), place("project/app")); client.ExitCode(err) != api.ExitNotAllowed {
		t.Errorf("a server without a folder: %v", err)
	}

	t.Chdir(top)
	for name, ok := range map[string]bool{
		"nginx:1.27": true, "ghcr.io/acme/web:1": true, "bafyreigtcsgbfja3a4o5fdxszmsw46xmunzlrekmmv4ixl56gnt6s47zba": true,
		"outside": false, "outside/image.tar": false, "outside/image.tar:v1": false, "../x": false, top: false, "-": false, "https://example.org/x": false,
	} {
		if err := packer.CheckImageName(name); (err == nil) != ok {
			t.Errorf("image %q: %v", name, err)
		}
	}
}
