// Package e2bserver speaks the protocol of E2B's SDK, as a front end of package sandbox.
//
// It listens only on loopback. Each request needs the key, or a token that opens one sandbox. It refuses calls and options
// that it does not know, and keeps no state: another server with the same key continues its work.
package e2bserver

import (
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/http/httputil"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/sandbox"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/fogvm/guestwire/sandboxwire"
	"github.com/formthefog/formation/internal/jsonfile"
	"github.com/formthefog/formation/internal/wakeup"
)

const (
	redialWait = 30 * time.Second
	maxRequest = 8 << 20 // bytes of JSON
	envdPort   = "49983" // the SDK names this port in its calls for commands and files
)

// Config configures a Server.
type Config struct {
	Listener net.Listener // see Listen
	Key      string       // see LoadKey
	Swarm    client.Lender
	Pool     *sandbox.Pool
	Logger   *slog.Logger
}

// Server is the server of one run of form sandbox serve.
type Server struct {
	cfg    Config
	routes http.ServeMux
}

var keyForm = regexp.MustCompile(`^e2b_[0-9a-f]{40}$`) // some versions of the SDK insist on it

// LoadKey returns the key in a file, which it creates if necessary.
func LoadKey(path string) (key string, err error) {
	if err = jsonfile.Read(path, &key); errors.Is(err, fs.ErrNotExist) {
		key = fmt.Sprintf("e2b_%.20x", sha256.Sum256([]byte(rand.Text())))
		return key, cmp.Or(os.MkdirAll(filepath.Dir(path), 0o700), jsonfile.Write(path, key))
	} else if err != nil || !keyForm.MatchString(key) {
		return "", usererr.Errorf(api.ExitFailed, "cannot read the key in %s: %w", path, cmp.Or(err, fs.ErrInvalid)).Hint("delete the file to get a new key")
	}
	return key, nil
}

// Listen refuses any address but loopback.
func Listen(text string) (net.Listener, error) {
	address, err := netip.ParseAddrPort(regexp.MustCompile(`^(localhost)?:`).ReplaceAllString(text, "127.0.0.1:"))
	if err != nil || !address.Addr().IsLoopback() {
		return nil, usererr.Errorf(api.ExitUsage, "--listen: %.80q is not a loopback address with a port", text).
			Hint("for example: {form sandbox serve --listen 127.0.0.1:8710}; from another machine, use a tunnel of ssh")
	}
	l, err := net.Listen("tcp", address.String())
	if err != nil {
		return nil, usererr.Errorf(api.ExitFailed, "--listen: %w", err).Hint("without --listen, {form sandbox serve} chooses a free port")
	}
	return l, nil
}

// New returns a server.
func New(cfg Config) *Server {
	s := &Server{cfg: cfg}
	for pattern, h := range controlRoutes {
		s.routes.Handle(pattern, s.chain((*request).admitByKey, h))
	}
	for pattern, h := range envdRoutes {
		s.routes.Handle(pattern, s.chain((*request).admitByToken, h))
	}
	s.routes.Handle("/", s.chain(func(r *request) error {
		return refuse(fmt.Sprintf("the call %.10s %.200s", r.Method, r.URL.EscapedPath()))
	}, nil))
	return s
}

// Run serves, and runs the pool, until ctx ends.
func (s *Server) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	server := http.Server{
		Handler: s, ReadHeaderTimeout: 30 * time.Second, IdleTimeout: 10 * time.Minute, MaxHeaderBytes: 64 << 10,
		BaseContext: func(net.Listener) context.Context { return ctx }, ErrorLog: slog.NewLogLogger(s.cfg.Logger.Handler(), slog.LevelWarn),
	}
	ended := make(chan error, 1)
	go func() {
		ended <- server.Serve(s.cfg.Listener)
		cancel()
	}()
	s.cfg.Pool.Run(ctx)
	last, stop := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second) // for interrupted requests to delete what they have begun
	defer stop()
	if server.Shutdown(last) != nil {
		return server.Close()
	} else if err := <-ended; !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// portHost matches the result of the SDK's getHost: PORT-ID.TOKEN.localhost.
var portHost = regexp.MustCompile(`^([0-9]+)-([a-z2-7]+)\.([0-9a-f]+)\.localhost$`)

func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	host := (&url.URL{Host: r.Host}).Hostname()
	var h http.Handler = &s.routes
	if m := portHost.FindStringSubmatch(host); m != nil {
		h = s.portHandler(m[2], m[1], s.hasToken(m[3], hostToken, m[2]))
	} else if host != "localhost" && !net.ParseIP(host).IsLoopback() || r.Header.Get("Origin") != "" {
		h = s.chain(func(*request) error {
			return sandboxwire.Denied.Errorf("form sandbox serve answers no web page, and only at a loopback address; use the E2B_API_URL that it has printed")
		}, nil)
	} else if port := r.Header.Get("E2b-Sandbox-Port"); port != "" && port != envdPort {
		h = s.portHandler(r.Header.Get("E2b-Sandbox-Id"), port, false)
	}
	h.ServeHTTP(w, r)
}

// The tokens of a sandbox: for commands and files, and for its ports in a host name or a header.
const envdToken, hostToken, trafficToken = "agent", "host", "traffic"

func (s *Server) makeToken(purpose, id string) string {
	mac := hmac.New(sha256.New, []byte(s.cfg.Key))
	mac.Write([]byte(purpose + " " + id))
	return fmt.Sprintf("%.16x", mac.Sum(nil))
}

func (s *Server) hasToken(given, purpose, id string) bool {
	return hmac.Equal([]byte(given), []byte(s.makeToken(purpose, id)))
}

// request is one call of the SDK.
type request struct {
	*http.Request
	server *Server
	w      http.ResponseWriter
	ctx    context.Context
	c      *client.Client

	isAdmitted bool
	id         string // of the sandbox that the call may use; "" means none
	toGuest    bool   // the sandbox must run
	box        sandbox.Sandbox
}

type handler func(*request) error

// chain calls serve with a client and the sandbox, if admit accepts the request.
func (s *Server) chain(admit, serve handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, raw *http.Request) {
		r := &request{Request: raw, server: s, w: w, ctx: raw.Context()}
		err := admit(r)
		if r.isAdmitted = err == nil; r.isAdmitted {
			err = r.serveWithClient(serve)
		}
		if err != nil {
			s.cfg.Logger.Debug("a call has failed", "path", r.URL.Path, "err", errors.Join(err, r.answerError(err)))
		}
	})
}

// serveWithClient tries again while the client looks for another node, unless the call may have had an effect.
func (r *request) serveWithClient(serve handler) error {
	dialing, cancel := context.WithTimeout(r.ctx, redialWait) // it includes the wait for other calls' dials
	defer cancel()
	for {
		mayRepeat := true
		err := r.server.cfg.Swarm.Use(dialing, func(c *client.Client) error {
			r.c = c
			if err := r.findSandbox(); err != nil {
				return err
			}
			mayRepeat = r.Method == http.MethodGet && !r.toGuest
			return serve(r)
		})
		if !mayRepeat || !client.IsSilence(err) {
			return err
		} else if !wakeup.Sleep(dialing, time.Second) {
			text, _, _ := client.Explain(err)
			return sandboxwire.Unreachable.Errorf("the swarm does not answer, and may return: %s", text)
		}
	}
}

func (r *request) admitByKey() error {
	if r.id = r.PathValue("id"); !hmac.Equal([]byte(r.Header.Get("X-Api-Key")), []byte(r.server.cfg.Key)) {
		return sandboxwire.Unauthenticated.Errorf("the key is wrong or missing; use the E2B_API_KEY that form sandbox serve has printed")
	}
	return nil
}

var errNoToken = sandboxwire.Unauthenticated.Errorf("the sandbox's token or signature is wrong or missing; connect to the sandbox again")

func (r *request) admitByToken() error {
	if r.id, r.toGuest = r.Header.Get("E2b-Sandbox-Id"), true; r.URL.Path == "/files" && r.URL.Query().Has("signature") {
		return r.server.cfg.Swarm.Use(r.ctx, r.admitBySignature)
	} else if !r.server.hasToken(r.Header.Get("X-Access-Token"), envdToken, r.id) {
		return errNoToken
	}
	return nil
}

// findSandbox always asks the node something, so that a dead one shows while the call can still be repeated.
func (r *request) findSandbox() (err error) {
	if r.id == "" {
		_, err = r.c.API().Health(r.ctx)
	} else {
		r.box, err = sandbox.Find(r.ctx, r.c, r.id)
	}
	return err
}

// requireRunning resumes the sandbox if its program has asked for that.
func (r *request) requireRunning() error {
	if r.box.AutoResume && (r.box.IsPaused() || r.box.End().IsZero()) { // without an end, another request is resuming it
		return r.server.cfg.Pool.Connect(r.ctx, r.c, &r.box, defaultTimeout)
	} else if r.box.IsPaused() {
		return sandbox.ErrPaused
	}
	return nil
}

// portHandler passes HTTP and WebSocket on to a port. The guest gets none of the headers with keys.
func (s *Server) portHandler(id, portText string, hasHostToken bool) http.Handler {
	port, err := strconv.ParseUint(portText, 10, 16)
	hasHeader := false
	return s.chain(func(r *request) error {
		r.id, r.toGuest = id, true
		hasHeader = s.hasToken(r.Header.Get("E2b-Traffic-Access-Token"), trafficToken, id) || s.hasToken(r.Header.Get("X-Access-Token"), envdToken, id)
		if !hasHeader && !hasHostToken && !hmac.Equal([]byte(r.Header.Get("X-Api-Key")), []byte(s.cfg.Key)) || id == "" {
			return errNoToken
		} else if err != nil {
			return sandboxwire.Invalid.Errorf("%.20q is not a port", portText)
		}
		return nil
	}, func(r *request) error {
		if r.box.PrivatePorts && !hasHeader {
			return sandboxwire.Denied.Errorf("the sandbox allows no public traffic; send its trafficAccessToken in the header E2b-Traffic-Access-Token")
		} else if err := r.requireRunning(); err != nil {
			return err
		}
		return r.box.WithPort(r.ctx, r.c, int(port), func(conn net.Conn) (failed error) {
			proxy := httputil.ReverseProxy{
				Rewrite: func(p *httputil.ProxyRequest) {
					p.Out.URL.Scheme, p.Out.URL.Host = "http", "sandbox"
					maps.DeleteFunc(p.Out.Header, func(_ string, values []string) bool {
						return slices.Contains([]string{s.cfg.Key, s.makeToken(envdToken, id), s.makeToken(trafficToken, id)}, strings.Join(values, ""))
					})
				},
				Transport: &http.Transport{
					DialContext:       func(context.Context, string, string) (net.Conn, error) { return conn, nil },
					DisableKeepAlives: true, DisableCompression: true, MaxResponseHeaderBytes: 256 << 10,
				},
				ErrorHandler: func(_ http.ResponseWriter, _ *http.Request, err error) {
					failed = sandboxwire.Unavailable.Errorf("port %d of the sandbox gave no answer in HTTP: %v", port, err)
				},
				ErrorLog: slog.NewLogLogger(s.cfg.Logger.Handler(), slog.LevelDebug),
			}
			proxy.ServeHTTP(r.w, r.Request)
			return failed
		})
	})
}
