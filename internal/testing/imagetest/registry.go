package imagetest

import (
	"encoding/base64"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"sync"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"
)

// Registry is a container registry in this process. It speaks plain HTTP.
type Registry struct {
	Host string // 127.0.0.1:PORT

	login   authn.Basic
	server  *httptest.Server
	handler http.Handler

	mu        sync.Mutex
	downloads map[string]int // by digest
}

// NewRegistry starts an empty registry that needs no login. The caller closes it.
func NewRegistry() *Registry { return NewPrivateRegistry("", "") }

// NewPrivateRegistry starts an empty registry that refuses requests without this login.
func NewPrivateRegistry(user, password string) *Registry {
	r := &Registry{
		login:     authn.Basic{Username: user, Password: password},
		handler:   registry.New(registry.Logger(log.New(io.Discard, "", 0))),
		downloads: map[string]int{},
	}
	r.server = httptest.NewServer(http.HandlerFunc(r.serveRequest))
	r.Host = r.server.Listener.Addr().String()
	return r
}

// Close stops the registry.
func (r *Registry) Close() { r.server.Close() }

func (r *Registry) serveRequest(w http.ResponseWriter, req *http.Request) {
	user, password, _ := req.BasicAuth()
	if r.login.Username != "" && (user != r.login.Username || password != r.login.Password) {
		w.Header().Set("WWW-Authenticate", `Basic realm="imagetest"`)
		http.Error(w, `{"errors":[{"code":"UNAUTHORIZED","message":"authentication required"}]}`, http.StatusUnauthorized)
		return
	}
	if dir, digest := path.Split(req.URL.Path); req.Method == http.MethodGet && path.Base(dir) == "blobs" {
		r.mu.Lock()
		r.downloads[digest]++
		r.mu.Unlock()
	}
	r.handler.ServeHTTP(w, req)
}

// Push stores an image or an index under a name such as "web:1", and returns the reference
// with the registry's host. A mirror of docker.io is asked for "node:22" as "library/node:22".
func (r *Registry) Push(tag string, img remote.Taggable) (string, error) {
	ref, err := name.ParseReference(r.Host + "/" + tag)
	if err != nil {
		return "", err
	}
	if err := remote.Push(ref, img, remote.WithAuth(&r.login)); err != nil {
		return "", fmt.Errorf("push %s: %w", ref, err)
	}
	return ref.String(), nil
}

// Downloads returns how often the blob with this digest has been requested.
func (r *Registry) Downloads(digest v1.Hash) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.downloads[digest.String()]
}

// TotalDownloads returns the number of requests for blobs: layers and configurations.
func (r *Registry) TotalDownloads() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	total := 0
	for _, n := range r.downloads {
		total += n
	}
	return total
}

// WriteLogin writes dir/config.json as "docker login" does. Set DOCKER_CONFIG to dir to use it.
func (r *Registry) WriteLogin(dir string) error {
	auth := base64.StdEncoding.EncodeToString([]byte(r.login.Username + ":" + r.login.Password))
	config := fmt.Appendf(nil, `{"auths":{%q:{"auth":%q}}}`, r.Host, auth)
	return os.WriteFile(filepath.Join(dir, "config.json"), config, 0o600)
}
