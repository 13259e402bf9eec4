//go:build e2e && linux

package servers

import (
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// askExample is a command for the example's guest. It waits for the port, because a Formfile without EXPOSE is ready as
// soon as its program has started.
const askExample = `until exec 3<>/dev/tcp/127.0.0.1/8080 || ((SECONDS > 600)); do sleep 2; done
	printf 'GET / HTTP/1.0\r\n\r\n' >&3; tail -n 1 <&3`

func TestServersOfTwoArchitectures(t *testing.T) {
	testtier.NeedAll(t)
	t.Parallel()
	f := newFleet(t)
	f.serveArchive()
	pi := f.newEmulated("pi", "bookworm-arm64")
	one := f.addPlain("one")
	f.addPlain("witness", "--witness")
	play(t, []step{
		{"an arm64 server joins", func() { f.add(pi, "--ingress") }},
		{"it keeps a copy of an amd64 app, and serves its site", func() {
			f.shipShop(pi.ip, "--memory", "256M", "--wait")
			f.awaitCopies("shop", 1)
			f.awaitShop()
			f.inShop("echo precious >/data/file; sync")
		}},
		{"it saves that data from its node's death, for the next amd64 node", func() {
			one.halt()
			testwait.Until(t, patience(t), "the takeover", func() bool {
				return strings.Contains(decode[api.Instance](f.user, "inspect", "shop").Reason, "has its data on pi")
			})
			f.addPlain("two")
			f.awaitShop()
			if f.inShop("cat /data/file") != "precious" {
				t.Error("the file is lost")
			}
			f.must("rm", "--yes", "shop")
		}},
		{"it builds and runs the README's example, with KVM", func() {
			t.Log(f.expect(0, []string{"ship", f.copyExample(), "--platform", "linux/arm64", "--on", "pi", "--replicas", "1", "--wait"}).talk)
			pi.requireKVM()
			f.expect(0, []string{"exec", "hello-server", "--", "bash", "-c", "uname -m; " + askExample}, "aarch64\nhello from hello-server")
		}},
	})
}
