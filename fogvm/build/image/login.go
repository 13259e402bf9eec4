package image

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/docker/cli/cli/config/configfile"
	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"

	"github.com/formthefog/formation/internal/bounded"
	"github.com/formthefog/formation/internal/textfile"
)

// pathBelow returns a path in the folder that a variable names, or "" if the variable is not set.
func pathBelow(variable, file string) string {
	if dir := os.Getenv(variable); dir != "" {
		return filepath.Join(dir, file)
	}
	return ""
}

func dockerFolder() string { return cmp.Or(os.Getenv("DOCKER_CONFIG"), pathBelow("HOME", ".docker")) }

// listLoginFiles returns the files of docker login and podman login. authn.DefaultKeychain reads
// only the first that exists, and so misses Podman's logins if Docker is installed too.
func listLoginFiles() []string {
	return []string{
		os.Getenv("REGISTRY_AUTH_FILE"),
		cmp.Or(pathBelow("DOCKER_CONFIG", "config.json"), pathBelow("HOME", ".docker/config.json")),
		cmp.Or(pathBelow("XDG_RUNTIME_DIR", "containers/auth.json"), fmt.Sprintf("/run/containers/%d/auth.json", os.Getuid())),
		cmp.Or(pathBelow("XDG_CONFIG_HOME", "containers/auth.json"), pathBelow("HOME", ".config/containers/auth.json")),
	}
}

type logins struct {
	saved []authn.AuthConfig // in the order of listLoginFiles, without repetitions
	// problem is why a login could not be read. Public images need none, so it is only
	// reported when the registry refuses access.
	problem error
}

// findLogins stops waiting for a credential helper when ctx ends.
func findLogins(ctx context.Context, repo name.Repository) (logins, error) {
	found := make(chan logins, 1)
	go func() {
		var l logins
		for _, file := range listLoginFiles() {
			auth, err := readLogin(file, repo)
			if err != nil {
				l.problem = cmp.Or(l.problem, fmt.Errorf("the logins in %s cannot be read: %w", file, err))
			} else if auth != (authn.AuthConfig{}) && !slices.Contains(l.saved, auth) {
				l.saved = append(l.saved, auth)
			}
		}
		found <- l
	}()
	select {
	case l := <-found:
		return l, nil
	case <-ctx.Done():
		return logins{}, ctx.Err()
	}
}

// maxSettingsFile limits a file of Docker or Podman with logins or settings, in bytes.
const maxSettingsFile = 1 << 20

func readLogin(file string, repo name.Repository) (none authn.AuthConfig, err error) {
	data, err := bounded.ReadFile(file, maxSettingsFile)
	if err != nil {
		return none, ignoreMissing(err)
	}
	logins := configfile.New(file)
	if err := logins.LoadFromReader(strings.NewReader(textfile.Decode(data))); err != nil {
		return none, err
	}
	host := normalizeHost(repo.RegistryStr())
	key := host
	if host == "docker.io" {
		key = authn.DefaultAuthKey
	}
	a, err := logins.GetAuthConfig(key)
	// Podman also keeps logins for parts of a registry, and calls Docker Hub docker.io.
	for scope := host + "/" + repo.RepositoryStr(); scope != key && scope != "."; scope = path.Dir(scope) {
		if scoped := logins.AuthConfigs[scope]; scoped.Password != "" || scoped.IdentityToken != "" {
			a, err = scoped, nil
			break
		}
	}
	return authn.AuthConfig{Username: a.Username, Password: a.Password, IdentityToken: a.IdentityToken, RegistryToken: a.RegistryToken}, err
}
