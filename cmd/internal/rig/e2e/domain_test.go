//go:build e2e

package e2e

import (
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/internal/testing/dnstest"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// TestE2EOwnDomains leads names to ports that are not public, from a Formfile, commands and a compose file. Only
// make test-all runs it on real VMs.
func TestE2EOwnDomains(t *testing.T) {
	t.Parallel()
	dns, web, dir := dnstest.Start(t), "127.0.0.1:"+lastingPort(t), t.TempDir()
	flags := []string{"--ingress", "--ingress-http", web, "--ingress-https", "off", "--ingress-resolver", dns.Address.String()}
	formfile := "NAME web\nMEM 256M\nDISK 1G\nNOCOPY\nREPLICAS 1\nVOLUME /data 1G\nEXPOSE 8080\n" +
		`ENTRYPOINT ["sh", "-c", "mkdir -p /tmp/w && echo hello >/tmp/w/index.html && busybox httpd -h /tmp/w -p 9000 && exec busybox httpd -f -h /tmp/w -p 8080"]` + "\n"
	if testtier.All() {
		formfile += "INSTALL busybox\n"
	} else {
		flags = append(flags, "--vm-driver", "fake")
	}
	f := newFleet(t, 1, flags...)
	me := f.as(f.nodes[0])
	me.extra = append(me.extra, packer.MirrorsVariable+"=*="+serveShopImages(t), "COMPOSE_FILE="+filepath.Join(dir, "compose.yaml"))
	me.must("kit", "init", "--yes", "--no-password")
	me.must("base", "import", requireEnv(t, "FORMATION_BASE"))

	awaitAnswer := func(host, want string) {
		t.Helper()
		f.eventually(time.Minute, host+" to answer "+want, func() error {
			r, err := http.NewRequestWithContext(t.Context(), "GET", "http://"+web+"/", nil)
			must(t, err)
			r.Host, r.Close = host, true
			res, err := (&http.Transport{}).RoundTrip(r)
			if err != nil {
				return err
			}
			defer res.Body.Close()
			body, err := io.ReadAll(res.Body)
			if got := fmt.Sprintf("%d %s%s", res.StatusCode, res.Header.Get("Location"), body); err != nil || !strings.HasPrefix(got, want) {
				return fmt.Errorf("%q, %v", got, err)
			}
			return nil
		})
	}
	says := func(code int, text string, args ...string) {
		t.Helper()
		out, talk, got := me.run(args...)
		t.Logf("form %v\n%s%s", args, talk, out)
		if got != code || !strings.Contains(out+talk, text) {
			t.Fatalf("exit %d; want %d and %q", got, code, text)
		}
	}
	hasDomains := func(name string, want ...string) {
		t.Helper()
		if got := me.instance(name).Spec.Domains; !slices.Equal(got, want) {
			t.Errorf("%s has the domains %q, want %q", name, got, want)
		}
	}

	writeProjectFile(t, filepath.Join(dir, "Formfile"), formfile+"DOMAIN shop.test\n")
	says(0, "shop.test. A 127.0.0.1", "ship", dir, "--replicate", "off", "--wait", "--timeout", "5m")
	awaitAnswer("shop.test", "200 hello")
	started := *me.instance("web").Replicas[0].StartedAt
	says(api.ExitFailed, "not working yet: shop.test", "domain", "check")
	dns.Set("shop.test. A 127.0.0.1")
	f.eventually(time.Minute, "the check to pass", func() error {
		if out, talk, code := me.run("domain", "check", "shop.test"); code != 0 {
			return fmt.Errorf("%s%s", out, talk)
		}
		return nil
	})
	says(0, "public: http://shop.test:", "ship", dir, "--domain", "admin.test port=9000")
	awaitAnswer("admin.test", "200 hello")
	says(0, "www.shop.test", "domain", "add", "web", "www.shop.test", "--redirect", "shop.test")
	awaitAnswer("www.shop.test", "308 http://shop.test/")
	writeProjectFile(t, filepath.Join(dir, "Formfile"), formfile+"DOMAIN new.test\n")
	says(0, "loses the domain shop.test", "ship", dir, "--wait")
	says(0, "removed admin.test from web", "domain", "rm", "admin.test")
	says(0, "redirect to shop.test", "domain", "ls")
	awaitAnswer("new.test", "200 hello")
	awaitAnswer("shop.test", "404")
	awaitAnswer("admin.test", "404")
	if now := me.instance("web").Replicas[0]; !now.Ready || !now.StartedAt.Equal(started) {
		t.Errorf("a change of domains has restarted the VM: %+v", now)
	}

	backup := filepath.Join(t.TempDir(), "web.backup")
	me.must("backup", "web", "-o", backup, "--no-base")
	says(0, "copy does not get the domains of web", "clone", "web", "copy")
	says(api.ExitUsage, "which is private", "domain", "add", "copy", "new.test", "--move")
	me.must("update", "copy", "--private=false")
	says(api.ExitFailed, "belongs to your instance web", "domain", "add", "copy", "new.test")
	says(0, "new.test", "domain", "add", "copy", "new.test", "--move")
	hasDomains("copy", "new.test")
	me.must("rm", "web", "--yes")
	says(0, "because copy has it", "restore", backup)
	hasDomains("web", "www.shop.test redirect=shop.test")
	me.must("rm", "web", "copy", "--yes")

	const service = "{image: 'web:1', mem_limit: 256m, ports: [8080], command: [busybox, httpd, -f, -p, '8080', -h, /www], x-formation: {disk: 1G"
	writeProjectFile(t, filepath.Join(dir, "compose.yaml"), "name: shop\nservices:\n  a: "+service+", domain: shop.test}}\n  b: "+service+"}}\n")
	says(0, "public: http://shop.test:", "up", "-d")
	started = *me.instance("shop-b").Replicas[0].StartedAt
	writeProjectFile(t, filepath.Join(dir, "compose.yaml"), "name: shop\nservices:\n  a: "+service+"}}\n  b: "+service+", domain: shop.test}}\n")
	me.must("up", "-d")
	hasDomains("shop-a")
	hasDomains("shop-b", "shop.test file")
	if now := me.instance("shop-b").Replicas[0]; !now.StartedAt.Equal(started) {
		t.Errorf("a domain in the compose file has restarted the VM: %+v", now)
	}
}
