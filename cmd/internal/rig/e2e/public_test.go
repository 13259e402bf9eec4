//go:build e2e

package e2e

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"
)

// site is the instance as the public sees it through an ingress node.
type site struct {
	f      *fleet
	name   string
	secure string // the node's HTTPS address
	trust  string // the certificate of its authority
}

func (f *fleet) addIngress(t *testing.T) (*member, *site) {
	s := &site{f: f, name: "hello-server.example.org"}
	l, err := net.Listen("tcp", "127.0.0.1:0") // find a free port
	must(t, err)
	s.secure = l.Addr().String()
	must(t, l.Close())
	m := f.start("--join", f.ticket, "--accept", "any", "--ingress", "--ingress-http", "off", "--ingress-https", s.secure,
		"--ingress-acme", "internal", "--ingress-domain", "example.org")
	s.trust = filepath.Join(m.dir, "data", "ingress", "ca.crt")
	return m, s
}

// curl fetches the site's page with curl.
func (s *site) curl(args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	args = append([]string{"-sS", "--noproxy", "*", "--max-time", "60", "--connect-to", s.name + ":443:" + s.secure, "-w", "%{http_code} by HTTP/%{http_version}"}, args...)
	out, err := exec.CommandContext(ctx, "curl", append(args, "https://"+s.name+"/")...).CombinedOutput()
	return string(out), err
}

// page makes one request that trusts the ingress's authority, and returns which replica answered.
func (s *site) page() (string, error) {
	out, err := s.curl("--cacert", s.trust)
	who, end, _ := strings.Cut(out, "\n")
	if err == nil && (!strings.HasPrefix(who, "hello from ") || end != "200 by HTTP/2") {
		err = errors.New("another answer")
	}
	if err != nil {
		return "", fmt.Errorf("curl: %w: %s", err, out)
	}
	return who, nil
}

// awaitAnswers waits until this many replicas have answered public requests.
func (s *site) awaitAnswers(t *testing.T, replicas int) {
	asked, by := 0, map[string]int{}
	s.f.eventually(time.Minute, fmt.Sprintf("%d replicas to answer the public", replicas), func() error {
		who, err := s.page()
		if err != nil {
			return err
		}
		asked++
		if by[who]++; len(by) < replicas {
			return fmt.Errorf("%d requests were answered by %v", asked, by)
		}
		return nil
	})
	t.Logf("%d public requests were answered by %v", asked, by)
	var exit *exec.ExitError
	const untrusted = 60
	if out, err := s.curl(); !errors.As(err, &exit) || exit.ExitCode() != untrusted {
		t.Errorf("curl without the ingress's CA should reject the certificate: %v: %s", err, out)
	}
}

// keepRequesting sends requests until end is called. end fails the test if any went unanswered.
func (s *site) keepRequesting(t *testing.T) (end func()) {
	var clients sync.WaitGroup
	var mu sync.Mutex
	asked, failed, longest := 0, 0, time.Duration(0)
	stop := make(chan struct{})
	for range 2 {
		clients.Go(func() {
			for {
				began := time.Now()
				_, err := s.page()
				mu.Lock()
				asked++
				longest = max(longest, time.Since(began))
				if err != nil {
					failed++
					t.Errorf("public request %d failed: %v", asked, err)
				}
				mu.Unlock()
				select {
				case <-stop:
					return
				case <-time.After(time.Second): // leave the CPU to the booting VMs
				}
			}
		})
	}
	return func() {
		close(stop)
		clients.Wait()
		t.Logf("%d public requests, %d failed, the longest took %.1f s", asked, failed, longest.Seconds())
	}
}
