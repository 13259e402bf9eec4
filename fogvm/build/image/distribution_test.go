package image

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"golang.org/x/crypto/bcrypt"

	"github.com/formthefog/formation/internal/testing/testwait"
)

// startDistribution runs Debian's docker-registry on loopback, with the login me:secret and the
// image web:1. It has TLS if cert is not nil. It returns the port, with its colon.
func startDistribution(t *testing.T, cert *tls.Certificate, client http.RoundTripper) string {
	if _, err := exec.LookPath("docker-registry"); err != nil {
		t.Skip("make test installs docker-registry, and runs this test")
	}
	dir := t.TempDir()
	write := func(name, content string) string { return writeFile(t, filepath.Join(dir, name), content, 0o600) }
	config := fmt.Sprintf("version: 0.1\nstorage: {filesystem: {rootdirectory: %q}}\nauth: {htpasswd: {realm: test, path: %q}}\nhttp:\n  addr: 127.0.0.1:0\n",
		dir, write("htpasswd", "me:"+string(must(bcrypt.GenerateFromPassword([]byte("secret"), bcrypt.MinCost)))))
	if cert != nil {
		config += fmt.Sprintf("  tls: {certificate: %q, key: %q}\n",
			write("cert", string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert.Certificate[0]}))),
			write("key", string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: must(x509.MarshalPKCS8PrivateKey(cert.PrivateKey))}))))
	}
	log := must(os.Create(filepath.Join(dir, "log")))
	defer log.Close()
	cmd := exec.CommandContext(t.Context(), "docker-registry", "serve", write("config.yml", config))
	cmd.Stderr, cmd.Env = log, []string{} // it reads variables such as REGISTRY_AUTH_FILE as settings
	check(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() }) // the end of the context kills it
	var port string
	testwait.UntilNil(t, time.Minute, "the registry to listen", func() error {
		text := must(os.ReadFile(log.Name()))
		m := regexp.MustCompile(`listening on 127\.0\.0\.1(:\d+)\D`).FindSubmatch(text)
		if m == nil {
			return fmt.Errorf("its log is %q", text)
		}
		port = string(m[1])
		return nil
	})
	check(t, remote.Write(must(name.ParseReference("127.0.0.1"+port+"/web:1")), makeImage(lowerLayer, items{file("a", "1")}),
		remote.WithAuth(&authn.Basic{Username: "me", Password: "secret"}), remote.WithTransport(client)))
	return port
}

func TestDistributionWithTLS(t *testing.T) {
	model, _ := startServer(t, httptest.NewTLSServer, http.NotFound) // for its certificate
	port := startDistribution(t, &model.TLS.Certificates[0], model.Client().Transport)
	expectUntrusted := func(im *Importer, host, cause string) {
		t.Helper()
		_, err := im.Pull(t.Context(), host+"/web:1", PullAlways)
		if _, ok := errors.AsType[*CertificateError](err); !ok {
			t.Errorf("%s: %v", host, err)
		}
		expectRefusal(t, im, err, ErrUnreachable, cause)
	}

	im, host := newImporter(t), "127.0.0.1"+port
	expectUntrusted(im, host, "unknown authority")
	saveAuthority(t, host, model.Certificate().Raw)
	_, err := im.Pull(t.Context(), host+"/web:1", PullAlways)
	expectRefusal(t, im, err, ErrDenied, "no login")
	saveLogin(t, host, "outdated")
	_, err = im.Pull(t.Context(), host+"/web:1", PullAlways)
	expectRefusal(t, im, err, ErrDenied, "saved login")
	writeFile(t, os.ExpandEnv("$XDG_RUNTIME_DIR/containers/auth.json"), formatLogin(host, "secret"), 0o600)
	expectTop(t, im, pull(t, im, host+"/web:1", PullAlways), "a=1")

	im, host = newImporter(t), "192.168.77.1"+port
	im.limits.dial = dialLoopback
	saveLogin(t, host, "secret")
	saveAuthority(t, host, model.Certificate().Raw)
	expectUntrusted(im, host, "not 192.168.77.1")
	im.Insecure = HostList{host}
	expectTop(t, im, pull(t, im, host+"/web:1", PullAlways), "a=1")
}

func TestDistributionWithoutTLS(t *testing.T) {
	im, host := newImporter(t), "192.168.77.1"+startDistribution(t, nil, http.DefaultTransport)
	im.limits.dial = dialLoopback
	saveLogin(t, host, "secret")
	_, err := im.Pull(t.Context(), host+"/web:1", PullAlways)
	expectRefusal(t, im, err, ErrUnreachable, "has no TLS")
	im.Insecure = HostList{host}
	expectTop(t, im, pull(t, im, host+"/web:1", PullAlways), "a=1")
}
