//go:build e2e

package e2e

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/cmd/internal/protocol/keystore"
	"github.com/formthefog/formation/crdt/instancekey"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// teeMode is the processor of the nodes. scripts/check-hardware.sh sets a real one.
var teeMode = cmp.Or(os.Getenv("FORMATION_TEE"), "simulated")

// grantFlags accept the nodes' processor.
func grantFlags() []string {
	if levels := os.Getenv("FORMATION_MIN_FIRMWARE"); levels != "" {
		return []string{"--min-firmware", levels}
	}
	return []string{"--allow-simulated=" + strconv.FormatBool(teeMode == "simulated")}
}

// newConfidentialFleet starts n nodes that run confidential guests. It returns the flags that ship to them.
func newConfidentialFleet(t *testing.T, n int) (f *fleet, u user, flags []string) {
	if !hasRealVMs(t) {
		t.Skip("needs guests")
	}
	f = newFleet(t, n, "--tee", teeMode, "--takeover-delay", "2s")
	u = f.as(f.nodes[0])
	u.setUp()
	u.must("base", "import", requireEnv(t, "FORMATION_CONFIDENTIAL_BASE"))
	var hosts []string
	for _, m := range f.nodes {
		hosts = append(hosts, m.peer)
	}
	return f, u, append(grantFlags(), "--on", strings.Join(hosts, ","), "--timeout", "20m")
}

// TestE2EConfidentialPostgreSQL: the host of a database dies while its owner gives no key. A standby takes over
// with every confirmed row, and no host has a row, the secret or a key in any file.
func TestE2EConfidentialPostgreSQL(t *testing.T) {
	testtier.NeedAll(t)
	t.Parallel()
	f, u, flags := newConfidentialFleet(t, 3)
	dir := t.TempDir()
	must(t, os.WriteFile(filepath.Join(dir, "Formfile"), []byte(`NAME db
CONFIDENTIAL
MEM 512M
NOCOPY
VOLUME /var/lib/postgresql 1G
INSTALL postgresql-15
USER postgres
RUN pg_ctlcluster 15 main start && psql -c "create table rows (n bigint primary key, body text)" && pg_ctlcluster 15 main stop
HEALTHCHECK --timeout=1m CMD /usr/lib/postgresql/15/bin/pg_isready
ENTRYPOINT ["/usr/lib/postgresql/15/bin/postgres", "-D", "/var/lib/postgresql/15/main", "-c", "config_file=/etc/postgresql/15/main/postgresql.conf", "-c", "log_statement=mod"]
`), 0o644))
	const secret, row = "secret-tulip-4711", "row-of-a-patient"
	u.with(secret).must(append([]string{"ship", dir, "--secret", "PASSWORD", "--wait=all"}, flags...)...)
	db := counter{name: "db",
		write: `seq $1 999999999 | sed "s/.*/insert into rows values (&, '` + row + ` &') returning n;/" | runuser -u postgres -- psql -Atq -v ON_ERROR_STOP=1`,
		read:  `runuser -u postgres -- psql -Atc "select n from rows where body = '` + row + ` ' || n"`}
	holder := f.awaitCopies("db", nil, 2)
	u = f.as(f.nodes[(slices.Index(f.nodes, holder)+1)%3])
	confirmed := u.writeUntil(db, 1, 200, holder.crash)
	successor := f.awaitCopies("db", holder, 1) // it only reads the status
	found := f.checkKept(u, db, confirmed)
	t.Logf("RESULT: %s to %s: %d rows confirmed, %d there", filepath.Base(holder.dir), filepath.Base(successor.dir), len(confirmed), found)
	if got := u.must("manage", "exec", "-u", "root", "db", "--", "cat", "/run/secrets/PASSWORD"); got != secret {
		t.Errorf("the new guest has the secret %q", got)
	}
	u.must("manage", "exec", "-u", "postgres", "db", "--", "psql", "-c", "insert into rows values (0, '"+row+"')") // nothing syncs the log before a crash
	f.eventually(time.Minute, "the owner to find the row in the log", func() error {
		if log := u.must("logs", "db"); !strings.Contains(log, row) {
			return errors.New(log)
		}
		return nil
	})
	u.must("manage", "exec", "db", "--", "sync")
	key := u.instanceKey("db")
	disks := key.Disks(0)
	f.searchHosts("log_statement=mod", []byte(row), []byte(secret), key[:], key.Identity().Seed(), disks[:], key.HostKeySeed(0))
}

// TestE2EConfidentialLife uses one confidential instance as its owner would. make test boots it once, and
// make test-all goes on with the steps that each need another boot.
func TestE2EConfidentialLife(t *testing.T) {
	t.Parallel()
	f, u, flags := newConfidentialFleet(t, 1)
	dir := t.TempDir()
	ship := func(volume string) string {
		must(f.t, os.WriteFile(filepath.Join(dir, "Formfile"), []byte("NAME vault\nCONFIDENTIAL\nMEM 320M\nNOCOPY\nVOLUME /data "+volume+
			"\nHEALTHCHECK CMD true\nENTRYPOINT [\"sh\", \"-c\", \"echo log-$((6*7))-of-the-app; exec sleep infinity\"]\n"), 0o644))
		out, talk, _ := u.run(append([]string{"ship", dir, "--wait=all", "--env", "MODE=sealed-mode"}, flags...)...)
		return out + talk
	}
	expect := func(step, got string, want ...string) {
		f.t.Helper()
		for _, w := range want {
			if !strings.Contains(got, w) {
				f.t.Fatalf("%s lacks %q:\n%s", step, w, got)
			}
		}
		f.t.Log("passed:", step)
	}
	sh := func(name, script string) string { return u.must("manage", "exec", name, "--", "sh", "-ec", script) }
	expect("ship", ship("1G"), "SUCCESS")
	sh("vault", "echo first-diary-entry >/data/diary; sync")
	expect("logs", u.must("logs", "vault"), "log-42-of-the-app")
	expect("variable", sh("vault", "echo $MODE"), "sealed-mode")
	expect("ssh", u.must("ssh", "root@vault", "--", "cat", "/data/diary"), "first-diary-entry")
	verdict := u.must("verify", "vault")
	t.Log(verdict)
	if strings.Contains(verdict, "UNPROTECTED") != (teeMode == "simulated") {
		t.Errorf("form verify misjudges a processor of the kind %s", teeMode)
	}
	f.step("restart, growth, checkpoint and backup", func(t *testing.T) {
		testtier.NeedAll(t)
		backup := filepath.Join(t.TempDir(), "vault.backup")
		u.must("checkpoint", "create", "vault", "early")
		u.must("backup", "vault", "-o", backup)
		sh("vault", "echo second >/data/diary; sync")

		bootID := func() (string, bool) {
			out, _, exit := u.run("manage", "exec", "vault", "--", "cat", "/proc/sys/kernel/random/boot_id")
			return out, exit == 0
		}
		before, _ := bootID()
		u.run("manage", "exec", "vault", "--", "sh", "-c", "kill -TERM 1")
		f.eventually(bootTime, "the guest to start again with its key keeper's help", func() error {
			if now, ok := bootID(); !ok || now == before || !u.instance("vault").Replicas[0].Ready {
				return errors.New(u.instance("vault").Reason)
			}
			return nil
		})
		expect("a restart without the owner", sh("vault", "cat /data/diary"), "second")
		expect("growth", ship("2G"), "SUCCESS")
		expect("the grown volume", sh("vault", "cat /data/diary; df -BG --output=size /data"), "second", "2G")
		u.must("checkpoint", "restore", "vault", "early")
		expect("a checkpoint", sh("vault", "cat /data/diary"), "first-diary-entry")
		u.must(append([]string{"restore", backup, "--name", "twin"}, grantFlags()...)...)
		u.must("wait", "twin") // a restore ends before the guest has booted
		expect("a backup under another name", sh("twin", "cat /data/diary"), "first-diary-entry")
	})
	key := u.instanceKey("vault")
	f.searchHosts("-of-the-app; exec sleep", []byte("first-diary-entry"), []byte("log-42"), []byte("sealed-mode"), key[:])
}

func (u user) instanceKey(name string) instancekey.Key {
	owner, err := keystore.Load(filepath.Join(u.home, ".config/form/key.age"), nil)
	must(u.f.t, err)
	return instancekey.Derive(owner, u.instance(name).ID)
}

// searchHosts fails if a file of a node contains a secret: plain, in hexadecimal or in base64. Some file must
// contain public, which shows that the search works.
func (f *fleet) searchHosts(public string, secrets ...[]byte) {
	var needles [][]byte
	for _, s := range secrets {
		needles = append(needles, s, hex.AppendEncode(nil, s), base64.StdEncoding.AppendEncode(nil, s[:len(s)/3*3]))
	}
	files, size, sawPublic := 0, int64(0), false
	for _, m := range f.nodes {
		must(f.t, filepath.WalkDir(m.dir, func(path string, d fs.DirEntry, err error) error {
			if err == nil && d.Type().IsRegular() {
				files++
				err = readData(path, func(data []byte) {
					size += int64(len(data))
					sawPublic = sawPublic || bytes.Contains(data, []byte(public))
					if at := slices.IndexFunc(needles, func(n []byte) bool { return bytes.Contains(data, n) }); at >= 0 {
						f.t.Errorf("%s contains %q", path, needles[at])
					}
				})
			}
			if errors.Is(err, fs.ErrNotExist) { // the nodes go on working
				return nil
			}
			return err
		}))
	}
	if !sawPublic {
		f.t.Errorf("no file contains %q", public)
	}
	f.t.Logf("RESULT: searched %d files with %d MiB for %d secrets", files, size>>20, len(secrets))
}

// readData passes the parts of a file that are no holes to use, in pieces that overlap.
func readData(path string, use func([]byte)) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	const overlap = 256
	buf := make([]byte, 1<<20)
	for at := int64(0); ; at += int64(len(buf) - overlap) {
		if at, err = file.Seek(at, unix.SEEK_DATA); errors.Is(err, unix.ENXIO) {
			return nil
		} else if err != nil {
			return fmt.Errorf("find data: %w", err)
		}
		n, err := file.ReadAt(buf, at)
		use(buf[:n])
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
	}
}
