//go:build e2e

package e2e

import (
	"bufio"
	"fmt"
	"net"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/internal/testing/imagetest"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// The forge does not start unless it owns /run and may lock its memory. It answers on port 22 with what it has found.
const forgeCompose = `name: forge
services:
  git:
    image: app
    user: "1000:1000"
    hostname: rabbit
    tmpfs: ["/run:uid=1000,gid=1000,exec"]
    ulimits: {memlock: -1, nofile: {soft: 65536, hard: 65536}}
    volumes: [{type: volume, source: pages, target: /pages, volume: {nocopy: true}}]
    command:
      - sh
      - -ec
      - |
        mkdir /run/service; [ $$(ulimit -l) = unlimited ]
        echo $$(hostname) $$(stat -c %%u /run) $$(ulimit -l) $$(ulimit -n) [$$(ls /pages)] >/run/found
        httpd -p 3000; exec nc -ll -p 22 -e /bin/cat /run/found
    ports: [3000, "%s:22"]
    mem_limit: 128m
    x-formation: {public: [3000, 22]}
  counter:
    image: app
    command: sh -c 'trap "sleep 3; timeout 20 nc git 22 >>/saved/last; exit" TERM; sleep 1d & wait'
    pre_stop: [{command: sh -c 'echo hook >/saved/last'}]
    stop_grace_period: 2m
    stdin_open: true
    depends_on: [git]
    volumes: [saved:/saved]
    mem_limit: 128m
  restore:
    image: app
    command: sh -c 'echo ran >>/log/runs'
    profiles: [restore]
    volumes: [log:/log]
    mem_limit: 128m
volumes: {pages: &small {x-formation: {size: 1G}}, log: *small, saved: *small}
`

// TestE2EComposeKeys shows the keys that only a guest or an ingress applies, for services with VMs of their own.
// TestE2ESharedVM has those of a shared VM.
func TestE2EComposeKeys(t *testing.T) {
	testtier.NeedAll(t)
	t.Parallel()
	if !hasRealVMs(t) {
		t.Skip("needs guests")
	}
	base, registry, port := requireEnv(t, "FORMATION_BASE"), imagetest.NewRegistry(), lastingPort(t)
	t.Cleanup(registry.Close)
	img := imagetest.Must(imagetest.Extend(imagetest.Must(imagetest.Musl()), nil, imagetest.File("pages/sample", "of the image\n")))
	imagetest.Must(registry.Push("library/app:latest", img))
	f := newFleet(t, 1, "--mesh", "userspace", "--ingress", "--ingress-http", "127.0.0.1:"+lastingPort(t), "--ingress-https", "off",
		"--ingress-acme", "internal", "--ingress-domain", "example.org", "--ingress-ports", port)
	u, file := f.as(f.nodes[0]), filepath.Join(t.TempDir(), "compose.yaml")
	u.extra = append(u.extra, packer.MirrorsVariable+"=*="+registry.Host, "COMPOSE_FILE="+file)
	u.must("kit", "init", "--yes", "--no-password")
	u.must("base", "import", base)
	writeProjectFile(t, file, fmt.Sprintf(forgeCompose, port))
	expectRuns := func(when, want string) {
		t.Helper()
		f.eventually(5*time.Minute, "the end of the restore", func() error {
			if status := u.must("status", "forge-restore", "--json"); !strings.Contains(status, `"completed"`) {
				return fmt.Errorf("the status is %s", status)
			}
			return nil
		})
		if got := strings.Join(strings.Fields(u.must("exec", "forge-restore", "--", "cat", "/log/runs")), " "); got != want {
			t.Errorf("%s, the log of the restore is %q, want %q", when, got, want)
		}
	}

	u.must("up", "-d", "--profile", "restore")
	f.eventually(2*time.Minute, "the answer of port 22 at the published port", func() error {
		conn, err := net.Dial("tcp", "127.0.0.1:"+port)
		if err != nil {
			return err
		}
		defer conn.Close()
		must(t, conn.SetDeadline(time.Now().Add(time.Minute)))
		const want = "rabbit 1000 unlimited 65536 []\n"
		if got, err := bufio.NewReader(conn).ReadString('\n'); got != want {
			return fmt.Errorf("got %q (%v), want %q", got, err, want)
		}
		return nil
	})
	expectRuns("at first", "ran")
	u.must("restart", "forge-restore", "--wait")
	expectRuns("after a boot", "ran")
	u.must("up", "-d", "restore")
	expectRuns("after a second order", "ran ran")

	u.must("down")
	u.must("up", "-d")
	if got := u.must("exec", "forge-counter", "--", "cat", "/saved/last"); !strings.HasPrefix(got, "hook\nrabbit ") {
		t.Errorf("while it stopped, the counter wrote %q; want the line of its hook, and the answer of the forge", got)
	}
}
