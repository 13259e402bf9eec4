// Package health checks an app from inside its guest: by its HEALTHCHECK, or by the ports on which it listens.
// Each probe has a timeout. The caller decides what a result means for the guest's status.
package health

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/clip"
	"github.com/formthefog/formation/internal/wakeup"
)

// Checks run often until their first success, and then at their interval.
const (
	startProbe    = 100 * time.Millisecond
	maxStartProbe = time.Second
	// A check that starts no process runs every lightProbe during the first lightTime.
	lightProbe      = 200 * time.Millisecond
	lightTime       = 10 * time.Second
	defaultInterval = 10 * time.Second
	defaultTimeout  = 5 * time.Second
	defaultRetries  = 3
)

// Check is a probe with its schedule.
type Check struct {
	// Probe returns nil if the application is healthy. Its error becomes the status reason.
	Probe    func(ctx context.Context) error
	interval time.Duration
	timeout  time.Duration
	retries  int
	light    bool // the probe starts no process
}

// NewCheck returns the check for the HEALTHCHECK, or else for the exposed TCP ports. Without either
// it returns nil, and the application is ready after settleTime. run executes a command, and
// checkPort tests whether clients can reach the application on a port.
func NewCheck(cfg guestwire.Config, run func(ctx context.Context, argv []string) error, serves func(ctx context.Context, port int) error) (*Check, error) {
	isLight := cfg.Health == nil || cfg.Health.Kind != guestwire.HealthCommand
	c := &Check{interval: defaultInterval, timeout: defaultTimeout, retries: defaultRetries, light: isLight}
	if h := cfg.Health; h != nil {
		if h.IntervalSeconds > 0 {
			c.interval = time.Duration(h.IntervalSeconds) * time.Second
		}
		if h.TimeoutSeconds > 0 {
			c.timeout = time.Duration(h.TimeoutSeconds) * time.Second
		}
		if h.Retries > 0 {
			c.retries = h.Retries
		}
		probe, err := healthProbe(*h, run)
		if err != nil {
			return nil, err
		}
		c.Probe = probe
		return c, nil
	}
	ports := cfg.ExposedTCP()
	if len(ports) == 0 {
		return nil, nil
	}
	c.Probe = func(ctx context.Context) error {
		var other error // reported last, as another port may have a worse error
		for _, port := range ports {
			err := serves(ctx, port)
			if errors.As(err, &ForeignPortError{}) {
				other = err
			} else if err != nil {
				return err
			}
		}
		return other
	}
	return c, nil
}

// AnyPortOf returns a check that passes if anything listens on one of the ports.
func AnyPortOf(ports []int) *Check {
	return &Check{interval: defaultInterval, timeout: defaultTimeout, retries: defaultRetries, light: true, Probe: func(context.Context) error {
		all, err := FindTCPListeners()
		if err != nil || slices.ContainsFunc(PortsOf(all), func(port int) bool { return slices.Contains(ports, port) }) {
			return err
		}
		return NoOpenPortError{Text: fmt.Sprintf("nothing listens on a port of its image (%s)", JoinPorts(ports))}
	}}
}

func healthProbe(h guestwire.Health, run func(context.Context, []string) error) (func(context.Context) error, error) {
	switch h.Kind {
	case guestwire.HealthCommand:
		if len(h.Command) == 0 {
			return nil, errors.New("health check: empty command")
		}
		return func(ctx context.Context) error { return run(ctx, h.Command) }, nil
	case guestwire.HealthTCP:
		target := h.Target
		if port, err := strconv.Atoi(target); err == nil {
			return func(ctx context.Context) error { return AcceptsTCP(ctx, port) }, nil
		}
		if _, _, err := net.SplitHostPort(target); err != nil {
			return nil, fmt.Errorf("health check: TCP target %q: %w", target, err)
		}
		return func(ctx context.Context) error { return DialOnce(ctx, target) }, nil
	case guestwire.HealthHTTP:
		u, err := healthURL(h.Target)
		if err != nil {
			return nil, err
		}
		return func(ctx context.Context) error { return httpProbe(ctx, u, h.Host) }, nil
	}
	return nil, fmt.Errorf("health check: unknown kind %q", h.Kind)
}

// healthURL turns "8080", "8080/path", ":8080/path", "/path" or a URL into a URL.
func healthURL(target string) (*url.URL, error) {
	switch {
	case strings.HasPrefix(target, "http://"):
	case strings.HasPrefix(target, "/"):
		target = "http://127.0.0.1" + target
	default:
		port, path, _ := strings.Cut(strings.TrimPrefix(target, ":"), "/")
		if n, err := strconv.Atoi(port); err != nil || n < 1 || n > 65535 {
			return nil, fmt.Errorf("health check: HTTP target %q is not a port, a path or an http URL", target)
		}
		target = "http://127.0.0.1:" + port + "/" + path
	}
	u, err := url.Parse(target)
	if err != nil {
		return nil, fmt.Errorf("health check: %w", err)
	}
	return u, nil
}

// AcceptsTCP tries loopback and the guest's own address: some applications bind only one.
func AcceptsTCP(ctx context.Context, port int) error {
	var err error
	for _, host := range []string{"127.0.0.1", guestwire.Address, "::1"} {
		if err = DialOnce(ctx, net.JoinHostPort(host, strconv.Itoa(port))); err == nil {
			return nil
		}
	}
	return fmt.Errorf("tcp port %d does not accept connections", port)
}

// DialOnce returns nil if the address accepts a TCP connection.
func DialOnce(ctx context.Context, address string) error {
	var d net.Dialer
	c, err := d.DialContext(ctx, "tcp", address)
	if err != nil {
		return fmt.Errorf("tcp %s does not accept connections", address)
	}
	return c.Close()
}

// httpProbe sends one GET request. It avoids net/http, which would double the size of the
// initramfs. name is the Host header; "" means the URL's address.
func httpProbe(ctx context.Context, u *url.URL, name string) error {
	host := u.Host
	if u.Port() == "" {
		host = net.JoinHostPort(u.Hostname(), "80")
	}
	var d net.Dialer
	c, err := d.DialContext(ctx, "tcp", host)
	if err != nil {
		return fmt.Errorf("GET %s: no answer", u)
	}
	defer c.Close()
	if deadline, ok := ctx.Deadline(); ok {
		if err := c.SetDeadline(deadline); err != nil {
			return err
		}
	}
	if _, err := fmt.Fprintf(c, "GET %s HTTP/1.1\r\nHost: %s\r\nUser-Agent: form-guest\r\nConnection: close\r\n\r\n",
		u.RequestURI(), cmp.Or(name, u.Host)); err != nil {
		return fmt.Errorf("GET %s: no answer", u)
	}
	line, err := bufio.NewReaderSize(io.LimitReader(c, 4<<10), 4<<10).ReadString('\n')
	if err != nil {
		return fmt.Errorf("GET %s: no answer", u)
	}
	version, status, _ := strings.Cut(strings.TrimSpace(line), " ")
	code, _, _ := strings.Cut(status, " ")
	n, err := strconv.Atoi(code)
	if !strings.HasPrefix(version, "HTTP/1.") || err != nil {
		return fmt.Errorf("GET %s: not an HTTP answer", u)
	}
	if n >= 200 && n <= 399 {
		return nil
	}
	text := fmt.Sprintf("GET %s: %s (sent with Host %s", u.RequestURI(), clip.KeepStart(status, 60), cmp.Or(name, u.Host))
	switch n {
	case 400, 403, 421: // how frameworks refuse an unknown Host
		if name == "" {
			text += "; many apps accept only their own host names: use HEALTHCHECK --host=NAME"
		}
	}
	return errors.New(text + ")")
}

// EqualExceptDurations reports whether two errors differ only in durations ("after 250 ms").
// Ignoring those saves traffic: each new status is signed and sent to the whole swarm.
func EqualExceptDurations(a, b error) bool {
	if a == nil || b == nil {
		return a == b
	}
	words := func(err error) []string {
		all := strings.Fields(err.Error())
		for i := 1; i < len(all); i++ {
			if _, err := strconv.ParseFloat(all[i-1], 64); err == nil && strings.HasPrefix(all[i], "ms") {
				all[i-1] = ""
			}
		}
		return all
	}
	return slices.Equal(words(a), words(b))
}

// Watch probes until ctx ends. It reports every success, and every failure before the first
// success. After that it reports a failure only if there were c.retries in a row.
func Watch(ctx context.Context, c *Check, report func(err error)) {
	wait, begin := startProbe, time.Now()
	healthy, failures := false, 0
	for {
		probeCtx, cancel := context.WithTimeout(ctx, c.timeout)
		err := c.Probe(probeCtx)
		cancel()
		if ctx.Err() != nil {
			return
		}
		switch {
		case err == nil:
			healthy, failures = true, 0
			wait = c.interval
			report(nil)
		case !healthy:
			report(err)
			wait = min(wait*2, maxStartProbe, c.interval)
			if c.light && time.Since(begin) < lightTime {
				wait = min(wait, lightProbe)
			}
			if errors.As(err, &NoOpenPortError{}) && time.Since(begin) > LongestImageStart {
				wait = c.interval
			}
		default:
			failures++
			wait = min(c.interval, maxStartProbe*time.Duration(failures))
			if failures >= c.retries {
				report(err)
			}
		}
		if !wakeup.Sleep(ctx, wait) {
			return
		}
	}
}

// LongestImageStart bounds how long an image that is busy, or has no port open, counts as starting.
const LongestImageStart = 10 * time.Minute
