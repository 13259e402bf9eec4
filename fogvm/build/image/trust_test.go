package image

import (
	"context"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"strings"
	"sync/atomic"
	"testing"
)

// dialLoopback lets a test use any address: all connections go to that port on loopback.
func dialLoopback(ctx context.Context, network, address string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, network, "127.0.0.1"+address[strings.LastIndexByte(address, ':'):])
}

// startServer returns the server's port, with its colon.
func startServer(t *testing.T, start func(http.Handler) *httptest.Server, handle http.HandlerFunc) (*httptest.Server, string) {
	s := start(handle)
	t.Cleanup(s.Close)
	return s, ":" + must(url.Parse(s.URL)).Port()
}

func formatLogin(key, password string) string {
	return fmt.Sprintf(`{"auths":{%q:{"auth":%q}}}`, key, base64.StdEncoding.EncodeToString([]byte("me:"+password)))
}

func saveLogin(t *testing.T, host, password string) {
	writeFile(t, os.ExpandEnv("$DOCKER_CONFIG/config.json"), formatLogin(host, password), 0o600)
}

func saveAuthority(t *testing.T, host string, der []byte) {
	writeFile(t, os.ExpandEnv("$XDG_CONFIG_HOME/containers/certs.d/"+host+"/ca.crt"), string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})), 0o600)
}

func TestPasswordIsUnencryptedOnlyWhereAllowed(t *testing.T) {
	for _, c := range []struct {
		host, list, file, content string
		mirror, allowed           bool
	}{
		{host: "192.168.77.1"},
		{host: "10.0.0.1", list: "10.0.0.1:1,10.1.0.0/16,10.0.0.11"},
		{host: "10.0.0.1", file: "containers/registries.conf", content: "[[registry]]\nlocation='HOST'\n"},
		{host: "registry.lan", list: "*.registry.lan,lan"},
		{host: "127.0.0.2", allowed: true},
		{host: "registry.localhost", allowed: true},
		{host: "10.0.0.1", list: "http://HOST/", allowed: true},
		{host: "10.0.0.1", list: "other, 10.0.0.0/8", allowed: true},
		{host: "registry.lan", list: "Registry.LAN", allowed: true},
		{host: "10.0.0.1", mirror: true, allowed: true},
		{host: "10.0.0.1", file: "docker/daemon.json", content: `{"insecure-registries":["HOST"]}`, allowed: true},
		{host: "registry.lan", file: "containers/registries.conf.d/a.conf", content: "[[registry]]\nprefix='*.lan'\ninsecure=true\n", allowed: true},
	} {
		t.Run(fmt.Sprint(c), func(t *testing.T) {
			var seen atomic.Bool
			serve := layoutHandler(makeLayout(plainLayer, nil))
			_, port := startServer(t, httptest.NewServer, func(w http.ResponseWriter, r *http.Request) {
				if _, _, ok := r.BasicAuth(); !ok {
					w.Header().Set("WWW-Authenticate", `Basic realm="x"`)
					w.WriteHeader(http.StatusUnauthorized)
					return
				}
				seen.Store(true)
				serve(w, r)
			})
			im, host := newImporter(t), c.host+port
			im.limits.dial, im.Insecure = dialLoopback, must(ParseHostList(strings.ReplaceAll(c.list, "HOST", host)))
			if c.file != "" {
				writeFile(t, os.ExpandEnv("$XDG_CONFIG_HOME/"+c.file), strings.ReplaceAll(c.content, "HOST", host), 0o600)
			}
			if c.mirror {
				im.Mirrors = map[string]string{"*": "http://" + host}
			}
			saveLogin(t, host, "secret")
			_, err := im.Pull(t.Context(), host+"/web:index.json", PullMissing)
			refusal, refused := errors.AsType[*InsecureError](err)
			if seen.Load() != c.allowed || (err == nil) != c.allowed || !c.allowed && (!refused || refusal.Host != host) {
				t.Errorf("the password was sent: %v; %v", seen.Load(), err)
			}
		})
	}
}

// The registry has TLS. Its certificate names example.com and 127.0.0.1.
func TestRegistryCannotLeadALoginToPlainHTTP(t *testing.T) {
	var logins atomic.Int32
	serve := layoutHandler(makeLayout(plainLayer, nil))
	_, plain := startServer(t, httptest.NewServer, func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") != "" || r.Method == http.MethodPost {
			logins.Add(1)
		}
		serve(w, r)
	})
	for _, c := range []struct{ challenge, redirected, login, refusal string }{
		{challenge: `Bearer realm="http://example.com` + plain + `/token"`, refusal: "password unencrypted"},
		{challenge: `Bearer realm="http://example.com` + plain + `/token"`, login: `{"auths":{"HOST":{"identitytoken":"x"}}}`, refusal: "password unencrypted"},
		{challenge: "Basic", redirected: "/manifests/", refusal: "replace the image"},
		{challenge: "Basic", redirected: "/blobs/"},
	} {
		server, port := startServer(t, httptest.NewTLSServer, func(w http.ResponseWriter, r *http.Request) {
			if r.Header.Get("Authorization") == "" {
				w.Header().Set("WWW-Authenticate", c.challenge)
				w.WriteHeader(http.StatusUnauthorized)
			} else if strings.Contains(r.URL.Path, c.redirected) {
				http.Redirect(w, r, "http://example.com"+plain+r.URL.Path, http.StatusTemporaryRedirect)
			} else {
				serve(w, r)
			}
		})
		im, host := newImporter(t), "example.com"+port
		im.limits.dial = dialLoopback
		saveAuthority(t, host, server.Certificate().Raw)
		saveLogin(t, host, "secret")
		if c.login != "" {
			writeFile(t, os.ExpandEnv("$DOCKER_CONFIG/config.json"), strings.ReplaceAll(c.login, "HOST", host), 0o600)
		}
		_, err := im.Pull(t.Context(), host+"/web:index.json", PullMissing)
		if c.refusal == "" {
			check(t, err)
		} else {
			expectRefusal(t, im, err, ErrUnreachable, c.refusal)
		}
		if n := logins.Load(); n > 0 {
			t.Fatalf("%+v: %d logins were sent unencrypted", c, n)
		}
	}
}

func TestTokensAndBlobsMayComeFromOtherPrivateAddresses(t *testing.T) {
	var tokens atomic.Int32
	serve := layoutHandler(makeLayout(plainLayer, nil))
	_, other := startServer(t, httptest.NewServer, func(w http.ResponseWriter, r *http.Request) {
		switch _, password, _ := r.BasicAuth(); {
		case r.URL.Path != "/token" && r.Header.Get("Authorization") == "":
			serve(w, r)
		case r.URL.Path != "/token" || password != "secret" || r.FormValue("scope") != "repository:web:pull":
			w.WriteHeader(http.StatusBadRequest)
		case tokens.Add(1) == 1:
			w.WriteHeader(http.StatusServiceUnavailable)
		default:
			fmt.Fprintf(w, `{"token":"%d"}`, tokens.Load())
		}
	})
	_, port := startServer(t, httptest.NewServer, func(w http.ResponseWriter, r *http.Request) {
		isBlob := strings.Contains(r.URL.Path, "/blobs/")
		if token := r.Header.Get("Authorization"); token == "" || isBlob && token == "Bearer 2" { // the first token expires
			w.Header().Set("WWW-Authenticate", `Bearer realm="http://127.0.0.1`+other+`/token",service="s"`)
			w.WriteHeader(http.StatusUnauthorized)
		} else if isBlob {
			http.Redirect(w, r, "http://192.168.77.2"+other+r.URL.Path, http.StatusTemporaryRedirect)
		} else {
			serve(w, r)
		}
	})
	im := newImporter(t)
	im.limits.dial = dialLoopback
	saveLogin(t, "127.0.0.1"+port, "secret")
	expectTop(t, im, pull(t, im, "127.0.0.1"+port+"/web:index.json", PullMissing), "a=1")
}

// This test sends nothing.
func TestOnlyAPrivateRegistryMayReferToPrivateAddresses(t *testing.T) {
	const public, private = "203.0.113.1", "10.0.0.1"
	for _, c := range []struct {
		registry, target string
		list             HostList
		allowed          bool
	}{
		{public, "203.0.113.2", nil, true},
		{public, "s3.example", nil, true},
		{public, private, nil, false},
		{public, private, HostList{private}, true},
		{public, "[::ffff:10.0.0.1]", nil, false},
		{public, "localhost", nil, false},
		{public, "127.1", nil, false},
		{public, "0x7f000001", nil, false},
		{private, "192.168.0.1:9000", nil, true},
		{private, "[fe80::1]", nil, false},
		{private, "0.0.0.0", nil, false},
	} {
		transport := &checkedTransport{registry: &url.URL{Host: c.registry}, insecure: c.list}
		if err := transport.checkDestination(must(http.NewRequest(http.MethodGet, "https://"+c.target, nil)), true); (err == nil) != c.allowed {
			t.Errorf("%+v: %v", c, err)
		}
	}
}

func FuzzParseHostList(f *testing.F) {
	for _, seed := range []string{"a:5000, 10.0.0.0/8,*.lan", "me:secret@host", "[::1]:5", "*", "a/b"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		list, err := ParseHostList(text)
		if err == nil && strings.Contains(text, "@") {
			t.Errorf("%q is accepted with a login", text)
		}
		if list.includes(&url.URL{Host: "registry.example"}) && !strings.Contains(strings.ToLower(text), "example") {
			t.Errorf("%q includes a host that it does not name", text)
		}
	})
}
