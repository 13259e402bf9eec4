//go:build e2e && linux

package servers

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/internal/testing/imagetest"
	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// serveOutside gives the lab two web servers, each with both families, and counts the packets for the unlisted one. A
// third name shares the address of the listed one.
const serveOutside = `mkdir www; echo page >www/index.html; busybox httpd -h www; ip address add fd90::1/64 dev br0 nodad
for host in listed:10 shared:10 unlisted:11; do
	for record in a=203.0.113.${host#*:} aaaa=2001:db8::${host#*:}; do
		ip address replace ${record#*=} dev lo
		curl -fsS --data '{"host": "'${host%:*}.test'", "addresses": ["'${record#*=}'"]}' http://127.0.0.1:8055/add-${record%=*}
	done
done
nft 'table inet lab { counter leaks {}; chain in { type filter hook prerouting priority 0;
	ip daddr 203.0.113.11 counter name leaks; ip6 daddr 2001:db8::11 counter name leaks
	udp dport 53 @th,168,64 0x756e6c6973746564 counter name leaks; }; }' # a query that begins with "unlisted"`

// tryOutside prints the ways that lead to a page. The first needs an earlier lookup.
const tryOutside = `get() { timeout 20 wget -q -O /dev/null --header "Host: $2" "http://$3/" && echo $1 || true; }
get cached listed.test 203.0.113.10; get listed listed.test listed.test; get listed6 listed.test '[2001:db8::10]'
get shared shared.test 203.0.113.10; get unlisted unlisted.test unlisted.test
get address listed.test 203.0.113.11; get address6 listed.test '[2001:db8::11]'
timeout 2 nslookup unlisted.test 203.0.113.11 >/dev/null || true`

func (f *fleet) expectOutside(want string) {
	f.t.Helper()
	f.sh("nft reset counters")
	got := strings.Join(strings.Fields(f.must("exec", "-u", "root", "shop", "--", "sh", "-c", tryOutside)), " ")
	if leaks := f.sh("nft list counters"); got != want || strings.Contains(leaks, "packets 0 ") == strings.Contains(want, "unlisted") {
		f.t.Errorf("the guest reaches %q, want %q\n%s", got, want, leaks)
	}
}

func (s *server) routeOutside(number int) {
	s.sh(fmt.Sprintf("ip route add default via %s; ip address add fd90::%d/64 dev eth0 nodad; ip -6 route add default via fd90::1", laptopIP, number))
}

// fenceShop expects a running shop, whose server has a route to the outside.
func (f *fleet) fenceShop() {
	f.sh(fmt.Sprintf("cd %q\n%s", f.dir, serveOutside))
	f.expectOutside("cached listed listed6 shared unlisted address address6")
	f.must("update", "shop", "--egress", "listed.test")
	f.expectOutside("listed listed6")
	testwait.Until(f.t, patience(f.t), "an event", func() bool { return strings.Contains(f.must("events", "shop"), "203.0.113.10:80/tcp") })
}

func TestE2EOwnersFence(t *testing.T) {
	testtier.NeedAll(t)
	l := newLab(t)
	f := &fleet{user: l.newUser("me").withKit(), acme: l.startInternet()}
	must(t, os.Symlink(requireEnv(t, "FORMATION_BASE"), l.path("base-debian12-amd64.car")))
	must(t, imagetest.Save(l.path("shop.tar"), "shop:1", imagetest.Must(imagetest.Musl())))
	f.addPlain("one").routeOutside(2)
	f.must("ship", l.path("shop.tar"), "--volume", "/data", "--wait")
	f.must("ship", l.path("shop.tar"), "--name", "other", "--replicas", "1", "--wait")
	askOther := "ping -c 1 -w 10 " + f.awaitAddress("other") + " >/dev/null && echo answers || true"
	var two *server
	play(t, []step{
		{"root reaches only what is listed", f.fenceShop},
		{"the fence and its lookups follow a live move", func() {
			two = f.addPlain("two")
			two.routeOutside(3)
			f.awaitCopies("shop", 1)
			f.must("move", "shop", "--to", "two", "--wait")
			f.expectOutside("cached listed listed6")
		}},
		{"they also outlast a sleep", func() {
			f.must("update", "shop", "--sleep", "10s")
			f.awaitSleep("shop")
			f.expectOutside("cached listed listed6")
		}},
		{"an isolated guest reaches no other app, and its owner reaches it", func() {
			testwait.Until(t, patience(t), "the other app", func() bool { return f.inShop(askOther) == "answers" })
			f.must("update", "shop", "--isolated", "--egress", "none", "--wait")
			f.awaitSleep("shop")
			f.expectOutside("")
			if f.inShop(askOther) != "" {
				t.Error("the other app answers")
			}
			f.must("update", "shop", "--sleep", "off")
			f.must("ssh", "shop", "--", "echo precious >/data/file; sync")
		}},
		{"the end of the lifetime stops the VM, and deletes nothing", func() {
			f.must("update", "shop", "--lifetime", "10s", "--no-wait")
			two.sh("kill $(cat /run/formd.pid); pgrep ^qemu-system")
			testwait.Until(t, patience(t), "the end of the VM without formd", func() bool { return two.sh("pgrep ^qemu-system || true") == "" })
			two.sh("flock /run/formd.lock true; systemctl restart formd") // the VM has inherited that lock
			testwait.Until(t, patience(t), "the stop", func() bool {
				return strings.Contains(decode[api.Instance](f.user, "inspect", "shop").Reason, "lifetime has ended")
			})
			f.expect(1, []string{"start", "shop"}, "form update shop --lifetime 1h")
			f.must("update", "shop", "--lifetime", "1h", "--wait")
			if f.inShop("cat /data/file") != "precious" {
				t.Error("the file is lost")
			}
			f.expectOutside("")
		}},
	})
}
