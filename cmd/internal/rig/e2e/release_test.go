//go:build e2e

package e2e

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/internal/codes"
)

// In this project, web needs db in order to start. Both exit at once at their stop signal, and both
// fail if a variable says so. Only db has a volume.
const releaseCompose = `name: shop
services:
  db:
    image: web:${DB_IMAGE:-1}
    environment: {FAIL: "${DB_FAILS:-}"}
    command: [sh, -c, 'echo start >>/data/starts; [ -z "$$FAIL" ] || { echo "$$FAIL"; exit 1; }; exec busybox httpd -f -p 8080 -h /www']
    ports: ["8080"]
    volumes: ["rows:/data"]
    mem_limit: 256m
    x-formation: {public: true}
  web:
    image: web:${WEB_IMAGE:-1}
    environment: {FAIL: "${WEB_FAILS:-}"}
    command: [sh, -c, '[ -z "$$FAIL" ] || { echo "$$FAIL"; exit 1; }; until busybox wget -qO- db:8080/version; do sleep 1; done; exec busybox httpd -f -p 8080 -h /www']
    ports: ["8080"]
    depends_on: [db]
    mem_limit: 256m
    x-formation: {public: true}
volumes:
  rows:
`

// TestE2EReleases: single replicas behind an ingress answer every request through a good release
// and a broken one, with and without a volume.
func TestE2EReleases(t *testing.T) {
	t.Parallel()
	if !hasRealVMs(t) {
		t.Skip("needs guests")
	}
	l, err := net.Listen("tcp", "127.0.0.1:0") // find a free port
	must(t, errors.Join(err, l.Close()))
	f := newFleet(t, 1, "--ingress", "--ingress-http", l.Addr().String(), "--ingress-https", "off", "--ingress-domain", "apps.test")
	u, dir := f.as(f.nodes[0]), t.TempDir()
	u.extra = append(u.extra, packer.MirrorsVariable+"=*="+serveShopImages(t), "COMPOSE_FILE="+filepath.Join(dir, "compose.yaml"))
	u.must("kit", "init", "--yes", "--no-password")
	u.must("base", "import", requireEnv(t, "FORMATION_BASE"))
	writeProjectFile(t, filepath.Join(dir, "compose.yaml"), releaseCompose)
	setVariables := func(lines string) { writeProjectFile(t, filepath.Join(dir, ".env"), lines) }
	visitor := http.Client{Timeout: 3 * time.Minute}
	defer visitor.CloseIdleConnections()
	ask := func(site string) (string, error) {
		r, err := http.NewRequest("GET", "http://"+l.Addr().String()+"/version", nil)
		if err != nil {
			return "", err
		}
		r.Host = site + ".apps.test"
		res, err := visitor.Do(r)
		if err != nil {
			return "", err
		}
		page, err := io.ReadAll(res.Body)
		if res.StatusCode != http.StatusOK {
			err = fmt.Errorf("%s: %s", res.Status, page)
		}
		return string(page), errors.Join(err, res.Body.Close())
	}
	bothServe := func(version string) {
		t.Helper()
		for _, site := range []string{"shop-db", "shop-web"} {
			if page, err := ask(site); page != version {
				t.Fatalf("%s answers %q, want %q: %v", site, page, version, err)
			}
		}
	}

	u.must("up", "-d", "--timeout", "15m")
	var visitors sync.WaitGroup
	stop := make(chan struct{})
	defer func() { close(stop); visitors.Wait() }()
	for _, site := range []string{"shop-db", "shop-web"} {
		f.eventually(time.Minute, "the site", func() error { _, err := ask(site); return err })
		visitors.Go(func() {
			var longest time.Duration
			for asked := 1; ; asked++ {
				began := time.Now()
				// A slow host may need longer for a swap than the ingress waits.
				if _, err := ask(site); err != nil && longest < 110*time.Second && time.Since(began) < 110*time.Second {
					t.Errorf("request %d to %s: %v", asked, site, err)
				}
				longest = max(longest, time.Since(began))
				select {
				case <-stop:
					t.Logf("%s: %d requests; the longest took %.1f s", site, asked, longest.Seconds())
					return
				case <-time.After(300 * time.Millisecond):
				}
			}
		})
	}

	setVariables("DB_IMAGE=2\nWEB_IMAGE=2\n")
	u.must("up", "-d", "--ready-within", "15m")
	bothServe("2")
	u.must("manage", "exec", "shop-web", "--", "busybox", "wget", "-qO-", "db:8080/version")
	u.must("manage", "exec", "shop-db", "--", "busybox", "wget", "-qO-", "web:8080/version")

	webStart := *u.instance("shop-web").Replicas[0].StartedAt
	setVariables("DB_IMAGE=2\nWEB_IMAGE=1\nWEB_FAILS=no payment URL\n")
	if _, talk, code := u.run("up", "-d", "--ready-within", "15m"); code != 1 || !strings.Contains(talk, "the release was undone") {
		t.Fatalf("exit %d: %s", code, talk)
	}
	bothServe("2")
	if log := u.must("logs", "shop-web"); !strings.Contains(log, "no payment URL") {
		t.Errorf("the log lacks the failed release:\n%s", log)
	}
	u.must("manage", "rollback", "shop-web", "--wait", "--timeout", "5m")
	if web := u.instance("shop-web"); !web.Replicas[0].StartedAt.Equal(webStart) || web.Code != codes.Ready {
		t.Errorf("want web ready, and never restarted: %+v", web)
	}

	// Only a secret changes, and form does not wait.
	setVariables("DB_IMAGE=2\nWEB_IMAGE=2\nDB_FAILS=no password\n")
	u.must("up", "-d", "--no-wait", "--ready-within", "15m", "db")
	f.eventually(15*time.Minute, "db to be undone", func() error {
		if db := u.instance("shop-db"); db.Code != codes.Undone || !db.Replicas[0].Ready {
			return errors.New(db.Reason)
		}
		return nil
	})
	bothServe("2")
	if starts := u.must("manage", "exec", "shop-db", "--", "cat", "/data/starts"); strings.Count(starts, "start") < 7 {
		t.Errorf("the volume lacks what the failed release wrote:\n%s", starts)
	}
}
