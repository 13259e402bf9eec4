//go:build e2e && linux

package servers

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/internal/testing/imagetest"
	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// fourStepsLimit is how long the four steps may take on an idle machine with two cores and no KVM.
const fourStepsLimit = 120 * time.Second

// startInternet runs a DNS server and Pebble, an ACME authority, and returns the authority's URL.
func (l *lab) startInternet() string {
	programs := filepath.Join(requireEnv(l.t, "FORMATION_SERVERS"), "pebble/usr/bin")
	l.appendFile("pebble.json", fmt.Sprintf(`{"pebble": {"listenAddress": ":14000", "managementListenAddress": "127.0.0.1:15000",
		"certificate": %q, "privateKey": %q, "httpPort": 80, "tlsPort": 443}}`, l.path("acme.crt"), l.path("acme.key")))
	l.sh(fmt.Sprintf(`cd %q
		openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=acme -addext subjectAltName=IP:%s -keyout acme.key -out acme.crt
		echo nameserver %[2]s >resolv.conf && mount --bind resolv.conf /etc/resolv.conf
		setsid -f %[3]q/pebble-challtestsrv -dns01 %[2]s:53 -http01 '' -https01 '' -tlsalpn01 '' -defaultIPv4 '' -defaultIPv6 '' >dns.log 2>&1
		PEBBLE_VA_NOSLEEP=1 setsid -f %[3]q/pebble -config pebble.json -dnsserver %[2]s:53 >pebble.log 2>&1
		curl -fsS --retry 60 --retry-delay 1 --retry-connrefused --insecure -o roots.pem https://127.0.0.1:15000/roots/0`, l.dir, laptopIP, programs))
	return "https://" + laptopIP + ":14000/dir"
}

// newBareServer boots Debian with only systemd, sshd and sudo. It trusts Pebble as others trust Let's Encrypt.
func (l *lab) newBareServer(name string) *server {
	s := l.boot(name, filepath.Join(requireEnv(l.t, "FORMATION_SERVERS"), "bare"))
	must(l.t, os.MkdirAll(s.path("/usr/local/share/ca-certificates"), 0o755))
	must(l.t, os.WriteFile(s.path("/usr/local/share/ca-certificates/acme.crt"), readFile(l.t, l.path("acme.crt")), 0o644))
	return s
}

// shipShop points shop.test at the server, and ships the image for that domain.
func (u user) shipShop(ingress string, flags ...string) {
	u.sh(fmt.Sprintf(`curl -fsS --data '{"host": "shop.test", "addresses": [%q]}' http://127.0.0.1:8055/add-a`, ingress))
	u.t.Log(u.expect(0, append([]string{"ship", u.path("shop.tar"), "--volume", "/data", "--domain", "shop.test"}, flags...)).talk)
}

// fetchShop trusts only Pebble's certificates.
func (l *lab) fetchShop() (string, error) {
	ctx, cancel := context.WithTimeout(l.t.Context(), time.Minute)
	defer cancel()
	out, err := l.command(ctx, "curl", "-fsS", "--cacert", l.path("roots.pem"), "https://shop.test").CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%w: %s", err, out)
	}
	return string(out), nil
}

func (l *lab) awaitShop() (page string) {
	testwait.UntilNil(l.t, patience(l.t), "https://shop.test", func() (err error) {
		page, err = l.fetchShop()
		return err
	})
	return page
}

// A laptop without a kit adds a server, and a real VM serves a site with a certificate from an ACME authority.
// TestFourStepsToASite also has the release's files and real systemd, which take minutes to prepare.
func TestE2ENodeAddUpToASite(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	acme := "ingress-acme=" + l.startInternet()
	one, me := l.newServer("one"), l.newUser("me")
	one.sh(fmt.Sprintf("echo '%s' >>/etc/ssl/certs/ca-certificates.crt", readFile(t, l.path("acme.crt"))))
	must(t, os.Symlink(requireEnv(t, "FORMATION_BASE"), l.path("base-debian12-amd64.car")))
	must(t, imagetest.Save(l.path("shop.tar"), "shop:1", imagetest.Must(imagetest.Musl())))

	me.expect(0, []string{"node", "add", "root@one", "--package", l.buildPackage("1"), "--set", acme, "--set", "vm-templates=off"}, "DNS record at "+one.ip)
	me.shipShop(one.ip)
	if page := l.awaitShop(); page != "musl\n" {
		t.Errorf("the site answers %q, want the image's page", page)
	}
	one.routeOutside(2)
	(&fleet{user: me}).fenceShop() // here it costs no further boot
}

// The release's files, real systemd, apt and VMs. The only flag beyond a user's names the lab's ACME authority.
// The name lacks E2E, because scripts/test.sh runs this test alone, to time it.
func TestFourStepsToASite(t *testing.T) {
	testtier.NeedAll(t)
	l := newLab(t)
	acme := "ingress-acme=" + l.startInternet()
	one, two := l.newBareServer("one"), l.newBareServer("two")
	must(t, imagetest.Save(l.path("shop.tar"), "shop:1", imagetest.Must(imagetest.Musl())))
	me := user{lab: l, home: l.path("me"), form: l.path("me/bin/form")}

	lap := startStopwatch(t, one, two).lap
	l.sh(fmt.Sprintf("sh %q/install.sh --dir %q", requireEnv(t, "FORMATION_RELEASE"), filepath.Dir(me.form)))
	lap("form is installed")
	t.Log(me.expect(0, []string{"node", "add", "root@one", "--set", acme}, "has no KVM", "DNS record at "+one.ip).talk)
	lap("the node is added")
	me.shipShop(one.ip)
	lap("the image is shipped")
	page := l.awaitShop()
	if took := lap("the site answers with a valid certificate"); took > fourStepsLimit || page != "musl\n" {
		t.Errorf("the site answers %q after %s, want the image's page within %s", page, took.Round(time.Second), fourStepsLimit)
	}

	me.must("manage", "exec", "shop", "--", "sh", "-c", "echo precious >/data/file && sync")
	me.expect(1, []string{"node", "rm", "one"}, "shop/0 has its only copy here", "nothing was changed")
	me.must("node", "add", "deputy@two", "--sudo-password-file", l.path("password"), "--ingress", "--set", acme)
	me.awaitCopies("shop", 1)
	lap("a second node has a copy")

	const qemu = "/usr/bin/qemu-system-x86_64"
	three := l.newBareServer("three")
	me.must("node", "add", "root@three", "--witness")
	testwait.Until(t, patience(t), "the witness to vote", func() bool {
		return decode[api.Instance](me, "inspect", "shop").Protection[0].Automatic
	})
	if three.has(qemu) {
		t.Error("the witness has QEMU")
	}
	me.expect(0, []string{"node", "add", "root@three", "--witness=false"}, "install QEMU")
	if !three.has(qemu) {
		t.Error("the former witness lacks QEMU")
	}
	me.must("node", "rm", "three")
	lap("a witness has come and gone")

	const findVM = `grep -l ^qemu-system /proc/[0-9]*/comm 2>/dev/null || true`
	vms := strings.Fields(one.sh(findVM))
	one.sh("echo another build >/var/lib/formation-package.sha256")
	me.expect(0, []string{"node", "add", "root@one"}, "install formation")
	if after := strings.Fields(one.sh(findVM)); len(vms) == 0 || !slices.Contains(after, vms[0]) {
		t.Errorf("the upgrade has ended a VM: %s, then %s", vms, after)
	}
	if page, err := l.fetchShop(); err != nil || page != "musl\n" {
		t.Errorf("after the upgrade, the site answers %q: %v", page, err)
	}
	lap("the first node is upgraded")

	me.expect(0, []string{"node", "rm", "one"}, "move shop/0", "will no longer serve shop")
	me.must("wait", "shop")
	if got := me.must("manage", "exec", "shop", "--", "sh", "-c", "sync && cat /data/file"); got != "precious" || one.has("/usr/bin/formd") || one.sh(findVM) != "" || two.sh(findVM) == "" {
		t.Errorf("want the app on the second server with its data, and the first uninstalled; the file has %q", got)
	}
	lap("the first node is removed")
}
