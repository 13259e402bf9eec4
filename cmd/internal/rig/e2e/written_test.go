//go:build e2e

package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/formthefog/formation/internal/codes"
)

// This app declares nothing. Like many entrypoints, it takes over its folder and makes a key when it first starts.
const (
	plainFormfile = `NAME shop
MEM 256M
COPY app /app
HEALTHCHECK --interval=1s CMD test -e /run/up
ENTRYPOINT ["sh", "/app/start.sh"]
`
	plainStart = `chown -R nobody /app
test -e /app/key || cat /proc/sys/kernel/random/uuid >/app/key
cp /app/version /run/up
exec sleep infinity
`
)

// TestE2EWrittenFiles: a file beside the code outlives an update, a rollback, a drain, its node and its instance.
func TestE2EWrittenFiles(t *testing.T) {
	t.Parallel()
	if !hasRealVMs(t) {
		t.Skip("needs guests")
	}
	f, dir := newFleet(t, 3, "--takeover-delay", "2s"), t.TempDir()
	u := f.as(f.nodes[0])
	u.setUp()
	must(t, os.Mkdir(filepath.Join(dir, "app"), 0o755))
	write := func(name, text string) { writeProjectFile(t, filepath.Join(dir, name), text) }
	in := func(script string) string {
		return strings.TrimSpace(u.must("manage", "exec", "root@shop", "--", "sh", "-ec", script))
	}
	var key, rows string
	addRow := func(row string) { in("echo " + row + " >>/app/shop.db; sync"); rows += row + "\n" }
	expect := func(t *testing.T, version string) {
		t.Helper()
		if got, want := in("cat /app/key /app/shop.db /run/up"), key+"\n"+rows+version; got != want {
			t.Fatalf("the guest has the key, rows and version %q, want %q", got, want)
		}
	}

	f.step("a new app has one replica with copies", func(t *testing.T) {
		write("Formfile", plainFormfile)
		write("app/start.sh", plainStart)
		write("app/version", "1")
		u.must("ship", dir, "--timeout", "10m")
		f.awaitCopies("shop", nil, 2)
		key = in("cat /app/key")
		f.awaitWritten(u, "shop", codes.WrittenAtStartUp)
		addRow("first")
		f.awaitWritten(u, "shop", codes.WrittenData)
	})
	f.step("an update runs the new files and keeps the written ones", func(t *testing.T) {
		in("echo noise >/var/tmp/noise")
		write("app/version", "2")
		u.must("ship", dir, "--ready-within", "10m")
		expect(t, "2")
		in("test ! -e /var/tmp/noise; test /app/version -nt /app/shop.db; test /app/start.sh -ot /app/shop.db")
	})
	f.step("what would lose or split the data is refused", func(t *testing.T) {
		write("app/shop.db", "the developer's rows\n")
		defer func() { must(t, os.Remove(filepath.Join(dir, "app/shop.db"))) }()
		for want, command := range map[string][]string{"/app/shop.db": {"ship", dir}, "--separate-data": {"scale", "shop", "2"}} {
			if _, talk, code := u.run(command...); code != 1 || !strings.Contains(talk, want) || !strings.Contains(talk, "nothing was changed") {
				t.Errorf("form %s: exit %d, want a refusal that names %s:\n%s", command[0], code, want, talk)
			}
		}
		expect(t, "2")
	})
	f.step("a rollback keeps the later data", func(t *testing.T) {
		addRow("second")
		u.must("rollback", "shop", "--timeout", "10m")
		expect(t, "1")
	})
	f.step("a release that moves the app away from its data is undone", func(t *testing.T) {
		write("Formfile", strings.ReplaceAll(plainFormfile, "/app", "/srv/app"))
		if _, talk, code := u.run("ship", dir, "--ready-within", "10m"); code != 1 || !strings.Contains(talk, `has data in "/app"`) {
			t.Errorf("exit %d, want a failure that names the folder:\n%s", code, talk)
		}
		f.awaitCopies("shop", nil, 2)
		expect(t, "1")
	})
	f.step("a drain", func(t *testing.T) {
		f.drainHostOf("shop")
		expect(t, "1")
	})
	f.step("its node's death", func(t *testing.T) {
		addRow("third")
		f.killHostOf("shop")
		expect(t, "1")
	})
	f.step("rm and restore", func(t *testing.T) {
		addRow("fourth")
		u.must("rm", "shop", "--yes")
		u.must("restore", "--deleted", "shop", "--timeout", "10m")
		expect(t, "1")
	})
}

func (f *fleet) awaitWritten(u user, name string, want codes.Written) {
	f.t.Helper()
	f.eventually(bootTime, fmt.Sprintf("%s to report %q", name, want), func() error {
		if got := u.instance(name).Replicas[0].Written; got != want {
			return fmt.Errorf("it reports %q", got)
		}
		return nil
	})
}

// drainHostOf needs three nodes. It ends the drain once the replica has left.
func (f *fleet) drainHostOf(name string) {
	f.t.Helper()
	holder := f.awaitCopies(name, nil, 2)
	f.as(holder).must("node", "drain", "--wait", "--timeout", "10m")
	f.as(holder).must("node", "undrain")
	if f.awaitCopies(name, nil, 2) == holder {
		f.t.Fatalf("%s has not left its drained node", name)
	}
}

// killHostOf needs three nodes. It starts the dead one again once the replica runs on another.
func (f *fleet) killHostOf(name string) {
	f.t.Helper()
	holder := f.awaitCopies(name, nil, 2)
	holder.crash()
	f.awaitCopies(name, holder, 1)
	holder.run()
	f.awaitCopies(name, nil, 2)
}
