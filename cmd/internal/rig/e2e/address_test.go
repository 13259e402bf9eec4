//go:build e2e

package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// TestE2EReleasedAddressFollowsItsReplica starts a server with the released programs. Its addresses
// and its SSH host key outlive an upgrade, a release, a move and the move back. A guest of the
// released version keeps reaching it by name.
func TestE2EReleasedAddressFollowsItsReplica(t *testing.T) {
	testtier.NeedAll(t)
	t.Parallel()
	if !hasRealVMs(t) {
		t.Skip("SKIP: needs real guests")
	}
	f := emptyFleet(t)
	today := f.bin
	f.bin = programsOf(t, lastRelease)
	first := f.start("--accept", "any")
	f.ticket = strings.TrimSpace(f.as(first).must("net", "invite", "--role", "node,owner"))
	u := f.via(first)
	u.must("kit", "init", "--yes", "--no-password", "--ticket", f.ticket)
	u.must("base", "import", requireEnv(t, "FORMATION_BASE"))
	ship := func(name, release, more string) {
		dir := t.TempDir()
		must(t, os.WriteFile(filepath.Join(dir, "release"), []byte(release), 0o644))
		must(t, os.WriteFile(filepath.Join(dir, "Formfile"), fmt.Appendf(nil, "NAME %s\nMEM 256M\nDISK 1G\nCOPY release /\n%s\n", name, more), 0o644))
		u.must("ship", dir, "--replicas", "1", "--wait", "--timeout", bootTime.String())
	}
	var server api.Replica
	awaitServer := func(host *member) {
		f.eventually(bootTime, "one ready server", func() error {
			i := u.instance("server")
			if len(i.Replicas) != 1 || !i.Replicas[0].Ready || i.Replicas[0].Node.String() != host.peer || i.Replicas[0].Address == nil {
				return fmt.Errorf("%s: %+v", i.Status, i.Replicas)
			}
			server = i.Replicas[0]
			return nil
		})
	}
	const pinned = "VOLUME /data 1G\nREPLICATE off" // a drain leaves the replica where it is
	ship("old-client", "1", pinned)
	ship("server", "1", "")
	awaitServer(first)
	address, address6, hostKey := *server.Address, *server.Address6, *server.SSHHostKey
	reaches := func(from, to string) {
		t.Helper()
		f.eventually(bootTime, from+" to reach "+to, func() error {
			if out, talk, _ := u.run("manage", "exec", from, "--", "timeout", "30", "bash", "-c", "head -n1 </dev/tcp/"+to); !strings.HasPrefix(out, "SSH-") {
				return fmt.Errorf("%q\n%s", out, talk)
			}
			return nil
		})
	}
	check := func(after string, host *member) {
		t.Helper()
		awaitServer(host)
		if *server.Address != address || *server.Address6 != address6 || *server.SSHHostKey != hostKey {
			t.Fatalf("after %s the server has %s, %s and %s; it had %s, %s and %s", after, *server.Address, *server.Address6, *server.SSHHostKey, address, address6, hostKey)
		}
		reaches("client", address+"/22")
		reaches("client", address6+"/22")
		reaches("old-client", "server/22")
		reaches("server", "old-client/22")
		if out := u.must("manage", "exec", "client", "--", "getent", "ahostsv4", "server"); !strings.HasPrefix(out, address+" ") {
			t.Errorf("after %s the name resolves to %s, want %s", after, out, address)
		}
		u.must("ssh", "--via", "mesh", "root@"+address, "--", "true") // ssh checks the host key
		t.Logf("the server is the same after %s", after)
	}

	first.kill() // SIGTERM would stop the VMs of a test's node
	f.bin, u.form = today, filepath.Join(today, "form")
	first.run()
	ship("client", "1", pinned)
	check("the upgrade", first)

	// An image's program looks its own address up before the node's claim has reached the guest.
	image := t.TempDir()
	busybox, err := os.ReadFile("/bin/busybox")
	must(t, err)
	must(t, os.WriteFile(filepath.Join(image, "busybox"), busybox, 0o755))
	must(t, os.WriteFile(filepath.Join(image, "Dockerfile"), []byte(`FROM scratch
COPY busybox /bin/
EXPOSE 8000
CMD ["/bin/busybox", "sh", "-c", "busybox hostname -i >/at; exec busybox httpd -f -p $(busybox cat /at):8000"]
`), 0o644))
	u.must("ship", image, "--name", "image", "--replicas", "1", "--ephemeral", "--wait", "--timeout", bootTime.String())
	imageAddress := strings.TrimSpace(u.must("manage", "exec", "image", "--", "/bin/busybox", "cat", "/at"))

	// This release needs the mesh in order to become ready, also while another VM has its address. Ephemeral apps
	// start beside their old VMs, and boot on each new node.
	ship("server", "2", `HEALTHCHECK --interval=2s --timeout=30s CMD bash -c ": </dev/tcp/client/22"`+"\n"+`ENTRYPOINT ["sleep", "infinity"]`+"\nEPHEMERAL")
	check("a release", first)

	second := f.start("--accept", "any", "--join", f.ticket)
	f.as(first).must("node", "drain", "--no-wait")
	check("a move", second)
	f.eventually(bootTime, "the image to answer from the second node", func() error {
		if all := u.instance("image").Replicas; len(all) != 1 || all[0].Node.String() != second.peer {
			return fmt.Errorf("%+v", all)
		}
		get := `exec 3<>/dev/tcp/` + imageAddress + `/8000; printf 'GET /at HTTP/1.0\r\n\r\n' >&3; tail -n1 <&3`
		if out, talk, _ := u.run("manage", "exec", "client", "--", "timeout", "30", "bash", "-c", get); strings.TrimSpace(out) != imageAddress {
			return fmt.Errorf("%q, want %s\n%s", out, imageAddress, talk)
		}
		return nil
	})
	u.must("rm", "--yes", "image")

	f.as(first).must("node", "undrain")
	f.as(second).must("node", "drain", "--no-wait")
	check("the move back", first)
}
