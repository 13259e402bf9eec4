//go:build e2e

package e2e

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/sites/gather"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/sitepass"
	"github.com/formthefog/formation/cmd/internal/rig"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// TestE2ESiteVisitors follows a site's password and log through an ingress on another node. Only
// make test-all runs it on real VMs: the guest has no part in either.
func TestE2ESiteVisitors(t *testing.T) {
	t.Parallel()
	app, port := t.TempDir(), lastingPort(t)
	formfile, driver := "NAME web\nMEM 256M\nDISK 1G\nREPLICAS 1\nVOLUME /data 1G\nEXPOSE "+port+" public\n", []string{"--vm-driver", "fake"}
	if testtier.All() {
		formfile, driver = formfile+"INSTALL busybox\n", nil
	}
	formfile += `ENTRYPOINT ["sh", "-c", "mkdir -p /tmp/w && echo hello >/tmp/w/index.html && exec busybox httpd -f -h /tmp/w -p ` + port + `"]` + "\n"
	must(t, os.WriteFile(filepath.Join(app, "Formfile"), []byte(formfile), 0o644))
	f, web := newFleet(t, 1, driver...), "127.0.0.1:"+lastingPort(t)
	f.start("--join", f.ticket, "--accept", "any", "--vm-driver", "fake", "--reserve-memory", "1T", "--ingress", "--ingress-http", web, "--ingress-https", "off",
		"--ingress-acme", "internal", "--ingress-domain", "example.org", "--ingress-ports", port, "--ingress-trusted-proxy", "127.0.0.1")
	me := f.via(f.nodes[0])
	me.must("kit", "init", "--yes", "--ticket", f.ticket, "--no-password")
	me.must("base", "import", requireEnv(t, "FORMATION_BASE"))

	scheme := "https"
	visit := func(address, name, user, password string, want int) error {
		r, err := http.NewRequestWithContext(t.Context(), "GET", "http://"+address+"/?token=tulip", nil)
		must(t, err)
		r.Host, r.Close, r.Header = name+".example.org", true, http.Header{"X-Forwarded-For": {"203.0.113.7"}, "X-Forwarded-Proto": {scheme}}
		if user != "" {
			r.SetBasicAuth(user, password)
		}
		res, err := (&http.Transport{}).RoundTrip(r)
		if err != nil {
			return err
		}
		res.Body.Close()
		if res.StatusCode != want {
			return fmt.Errorf("%s at %s as %q: %s, want %d", name, address, user, res.Status, want)
		}
		return nil
	}
	awaitSite := func(name, user, password string) {
		f.eventually(time.Minute, name+" to answer", func() error { return visit(web, name, user, password, 200) })
	}
	refused := func(u user, code int, text string, args ...string) {
		t.Helper()
		if _, talk, got := u.run(args...); got != code || !strings.Contains(talk, text) {
			t.Errorf("form %v: exit %d, %s; want %d, %s", args, got, talk, code, text)
		}
	}

	pack := rig.LastLine(me.must("pack", "build", app))
	me.must("ship", pack, "--replicate", "off", "--wait", "--timeout", "5m")
	awaitSite("web", "", "")
	started := *me.instance("web").Replicas[0].StartedAt
	me.with("\ufeffrose-garden\r\n").must("site", "password", "set", "web", "--user", "team")
	must(t, visit(web, "web", "", "", 401))
	must(t, visit("127.0.0.1:"+port, "web", "", "", 401))
	scheme = "http"
	must(t, visit(web, "web", "team", "rose-garden", 403))
	must(t, visit("127.0.0.1:"+port, "web", "", "", 403))
	scheme = "https"
	must(t, visit(web, "web", "team", "rose-garden", 200))
	me.with("tulip-field").must("ship", pack, "--site-password", "-", "--wait")
	awaitSite("web", "team", "tulip-field")
	must(t, visit(web, "web", "team", "rose-garden", 401))
	if again := me.instance("web").Replicas[0]; !again.Ready || !again.StartedAt.Equal(started) {
		t.Errorf("the password has restarted the VM: %+v", again)
	}
	refused(me, api.ExitUsage, "form site password rm web", "secret", "rm", "web", sitepass.SecretName)
	refused(me, api.ExitUsage, "form site password rm", "manage", "update", "web", "--label", sitepass.Label+"-")
	refused(me.with("rose-garden"), api.ExitUsage, "is the port of the site", "site", "password", "set", "web", "--except-port", port)

	var last gather.Line
	f.eventually(time.Minute, "the last request to be in the log", func() error {
		out := me.must("site", "log", "web", "--since", "1h", "--tail", "1", "--json")
		if err := json.Unmarshal([]byte(out), &last); err != nil || last.Status != 401 {
			return fmt.Errorf("%s, %v", out, err)
		}
		return nil
	})
	if last.Client != "203.0.113.0/24" || last.Scheme != "https" || last.Host != "web.example.org" || last.Path != "/" {
		t.Errorf("the last request is %+v", last)
	}
	t.Log(me.must("site", "log", "web", "-n", "3"))

	me.must("clone", "web", "copy", "--private=false")
	awaitSite("copy", "team", "tulip-field")
	must(t, visit(web, "copy", "", "", 401))
	me.must("clone", "web", "bare", "--no-secrets", "--private=false")
	for _, name := range []string{"copy", "bare"} {
		if me.instance(name).Spec.Labels[sitepass.Label] == "" {
			t.Errorf("%s may run on a node that knows no passwords", name)
		}
	}
	me.with("birch-avenue").must("site", "password", "set", "bare")
	awaitSite("bare", "guest", "birch-avenue")

	me.must("site", "password", "rm", "web")
	must(t, visit(web, "web", "", "", 200))
	refused(me, api.ExitNotFound, "has no password", "site", "password", "rm", "web")
}
