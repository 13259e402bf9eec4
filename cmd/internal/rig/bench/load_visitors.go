package main

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gorilla/websocket"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/wg/wgtest"
)

const (
	webSockets      = 4000
	openConnections = 5000
	silentAttempts  = 400
	outsideServer   = "192.0.2.2:8080"
)

func benchVisitors(ctx context.Context, e *env) (map[string]float64, error) {
	values := map[string]float64{}
	return values, withLab(ctx, e, "", func(ctx context.Context, l *lab) error {
		chat, err := l.startSite(ctx, "chat")
		if err == nil {
			_, err = l.startSite(ctx, "blog")
		}
		if err != nil {
			return err
		}
		return errors.Join(servePage(l.e, l.there), l.compareRequests(ctx, values), l.timeConnections(ctx, chat, values), l.openWebSockets(ctx, values))
	})
}

// servePage answers with a page or echoes a WebSocket, at port 8080 of a namespace.
func servePage(e *env, ns *wgtest.NetNS) error {
	page := make([]byte, ingressBody)
	s := &http.Server{ReadHeaderTimeout: time.Hour, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !websocket.IsWebSocketUpgrade(r) {
			_, _ = w.Write(page) // the client checks the length
		} else if c, err := new(websocket.Upgrader).Upgrade(w, r, nil); err == nil {
			defer c.Close()
			for text := ""; c.ReadJSON(&text) == nil && c.WriteJSON(text) == nil; {
			}
		}
	})}
	e.atEnd(s.Close)
	return ns.Do(func() error {
		l, err := net.Listen("tcp4", ":8080")
		if err == nil {
			go func() { _ = s.Serve(l) }() // ends with Close
		}
		return err
	})
}

// addServingGuest returns a namespace with a guest's network card, and servePage behind it.
func addServingGuest(ctx context.Context, e *env, mtu int) (guest *wgtest.NetNS, tap *os.File, err error) {
	if guest, err = addNamespace(ctx, e); err == nil {
		tap, err = openGuestTap(ctx, guest, mtu)
	}
	if err != nil {
		return nil, nil, err
	}
	e.atEnd(tap.Close)
	return guest, tap, servePage(e, guest)
}

// startSite starts a site on the first node, and returns the namespace that stands in for its guest.
func (l *lab) startSite(ctx context.Context, name string) (*wgtest.NetNS, error) {
	vm, err := l.startVM(ctx, name, 0, false)
	if err != nil {
		return nil, err
	}
	guest, tap, err := addServingGuest(ctx, l.e, guestwire.MTU)
	if err != nil {
		return nil, err
	}
	vm.replaceGuest(tap)
	return guest, errors.Join(awaitPage(ctx, l.here, labIngress, name), awaitPage(ctx, l.there, labIngress, name))
}

func awaitPage(ctx context.Context, ns *wgtest.NetNS, address, name string) (last error) {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	via := &http.Transport{DialContext: dialIn(ns, nil), DisableKeepAlives: true}
	err := pollUntil(ctx, name+" at "+address, func() (bool, error) {
		last = requestOnce(ctx, via, address, name+"."+labDomain)
		return last == nil, nil
	})
	return errors.Join(err, last)
}

const (
	caddyAddress = "127.0.0.1:81"
	caddyfile    = "{\nadmin off\nauto_https off\n}\n:81 {\nreverse_proxy 127.0.0.1:8080\n}\n"
)

// startCaddy puts Caddy in front of passt, and the same kind of guest behind that.
func (l *lab) startCaddy(ctx context.Context) error {
	passt, file := passtStack("--tcp-ports", "8080"), filepath.Join(l.e.Dir, "Caddyfile")
	_, routeErr := l.here.Output(ctx, "ip", "route", "add", "default", "via", "192.0.2.2") // passt needs one
	guest, tap, err := addServingGuest(ctx, l.e, passt.mtu)
	if err := errors.Join(routeErr, err, os.WriteFile(file, []byte(caddyfile), 0o600)); err != nil {
		return err
	}
	stop, err := passt.start(ctx, l.e, l.here, tap)
	if err != nil {
		return err
	}
	l.e.atEnd(func() error { stop(); return nil })
	caddy := l.here.Command(ctx, "env", "HOME="+l.e.Dir, "caddy", "run", "--config", file, "--adapter", "caddyfile")
	if err := caddy.Start(); err != nil {
		return err
	}
	l.e.atEnd(func() error { endProcess(caddy, 0); return nil })
	// passt learns the guest's hardware address from the first request.
	return errors.Join(awaitPage(ctx, guest, outsideServer, "outside"), awaitPage(ctx, l.here, caddyAddress, "caddy"))
}

func (l *lab) compareRequests(ctx context.Context, values map[string]float64) error {
	if err := l.startCaddy(ctx); err != nil {
		return err
	}
	var near, far []float64
	for range 5 {
		caddy, caddyErr := requestsPerSecond(ctx, dialIn(l.here, nil), caddyAddress, "caddy")
		l.startProfiles()
		here, hereErr := requestsPerSecond(ctx, dialIn(l.here, nil), labIngress, "blog."+labDomain)
		there, err := requestsPerSecond(ctx, dialIn(l.there, nil), labIngress, "blog."+labDomain)
		if err := errors.Join(caddyErr, hereErr, err); err != nil {
			return err
		}
		l.e.logf("requests a second: Caddy %.0f, the guest's node %.0f, another node %.0f", caddy, here, there)
		near, far = append(near, here/caddy), append(far, there/caddy)
	}
	values["load-requests-ratio"], values["load-requests-far-ratio"] = median(near), median(far)
	return nil
}

// openWebSockets opens all at once, from 200 addresses, and then counts those that still echo.
func (l *lab) openWebSockets(ctx context.Context, values map[string]float64) error {
	var failures, echoes atomic.Int64
	visitBlog := func(visitors int) {
		var all sync.WaitGroup
		defer all.Wait()
		for range visitors {
			all.Go(func() {
				if requestOnce(ctx, &http.Transport{DialContext: dialIn(l.there, nil), DisableKeepAlives: true}, labIngress, "blog."+labDomain) != nil {
					failures.Add(1)
				}
			})
		}
	}
	stopVisits := runInBackground(ctx, func(ctx context.Context) error {
		for sleepContext(ctx, 20*time.Millisecond) == nil {
			visitBlog(1)
		}
		return nil
	})
	conns, errs, began := make([]*websocket.Conn, webSockets), make([]error, webSockets), time.Now()
	var opening sync.WaitGroup
	for i := range conns {
		dialer := websocket.Dialer{NetDialContext: dialIn(l.there, net.IPv4(127, 0, 1, byte(1+i%200))), HandshakeTimeout: time.Minute}
		opening.Go(func() {
			conns[i], _, errs[i] = dialer.DialContext(ctx, "ws://"+labIngress, http.Header{"Host": {"chat." + labDomain}})
		})
	}
	opening.Wait()
	memory, err := statusMiB(l.nodes[1].Process.Pid, "RssAnon")
	l.e.logf("WebSockets: opened in %v; the ingress has %.0f MiB; first error: %v", time.Since(began), memory, cmp.Or(errs...))
	visitBlog(200)
	for _, c := range slices.DeleteFunc(conns, func(c *websocket.Conn) bool { return c == nil }) {
		defer c.Close()
		var text string
		if errors.Join(c.SetReadDeadline(time.Now().Add(10*time.Second)), c.WriteJSON("hello"), c.ReadJSON(&text)) == nil && text == "hello" {
			echoes.Add(1)
		}
	}
	err = errors.Join(err, stopVisits())
	values["load-websockets"], values["load-second-site-failures"] = float64(echoes.Load()), float64(failures.Load())
	return err
}

// timeConnections compares the guest's first outgoing connections with those beside many others.
func (l *lab) timeConnections(ctx context.Context, guest *wgtest.NetNS, values map[string]float64) error {
	const silent = "192.0.2.9" // on the lab's own link, where no card has this hardware address
	if _, err := l.here.Output(ctx, "ip", "neighbour", "add", silent, "lladdr", "02:00:00:00:00:09", "dev", "eth0"); err != nil {
		return err
	}
	var open []net.Conn
	defer func() {
		for _, c := range open {
			c.Close()
		}
	}()
	connect := func(count int) (float64, error) {
		took := make([]float64, count)
		for i := range took {
			began := time.Now()
			c, err := net.DialTimeout("tcp", outsideServer, 5*time.Second)
			if err != nil {
				return 0, err
			}
			took[i], open = time.Since(began).Seconds(), append(open, c)
		}
		return median(took), nil
	}
	return guest.Do(func() error {
		idle, idleErr := connect(200)
		_, manyErr := connect(openConnections)
		for range silentAttempts {
			if _, err := net.DialTimeout("tcp", silent+":80", 5*time.Millisecond); !os.IsTimeout(err) {
				return errors.Join(errors.New("the silent address has answered"), idleErr, manyErr, err)
			}
		}
		busy, err := connect(200)
		if err = errors.Join(idleErr, manyErr, err); err == nil {
			l.e.logf("a new connection takes %.2f ms, and beside the others %.2f", idle*1e3, busy*1e3)
			values["load-connect-ratio"] = busy / idle
		}
		return err
	})
}
