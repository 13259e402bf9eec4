//go:build e2e

package e2e

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/internal/testing/testtier"
)

// counter is an app that stores numbers.
type counter struct {
	name string
	// write stores the numbers from $1 on, and prints each once it is confirmed. read prints them all.
	write, read string
}

// fileCounter appends to a file on the root disk, and to one in dir.
func fileCounter(name, dir string) counter {
	files := "/etc/numbers " + dir + "/numbers"
	return counter{name: name,
		write: "seq $1 999999999 | while read n; do for f in " + files + "; do printf '\\n%s\\n' $n >>$f; done; sync " + files + " /etc " + dir + "; echo $n; done",
		read:  "cat " + files + " | tr -d '\\0' | sort -n | uniq -d"}
}

// TestE2ECopies: an app that only has a VOLUME gets standbys when nodes join, and keeps every confirmed
// write and its checkpoint through the death of its host and through a move. A run of a job goes on in that move.
func TestE2ECopies(t *testing.T) {
	t.Parallel()
	if !hasRealVMs(t) {
		t.Skip("needs guests")
	}
	f, dir := newFleet(t, 1, "--takeover-delay", "2s"), t.TempDir()
	u, app := f.as(f.nodes[0]), fileCounter("counter", "/data")
	u.setUp()
	must(t, os.WriteFile(filepath.Join(dir, "Formfile"), []byte("NAME counter\nMEM 256M\nNOCOPY\nVOLUME /data 1G\nENTRYPOINT [\"sleep\", \"infinity\"]\n"+scheduleLines), 0o644))
	u.must("ship", dir, "--wait=all", "--timeout", "10m")
	u.must("checkpoint", "create", app.name, "early")
	for range 2 {
		f.start("--join", f.ticket, "--accept", "any", "--takeover-delay", "2s")
	}
	confirmed := f.killHostsInTurn(app, 1)
	if out := u.must("checkpoint", "ls", app.name); !strings.Contains(out, "early") {
		t.Errorf("the checkpoint has not survived its host:\n%s", out)
	}
	bootID := func() string {
		return u.must("manage", "exec", app.name, "--", "cat", "/proc/sys/kernel/random/boot_id")
	}
	before, checkJobs := bootID(), f.startJobs(t, u, app.name)
	out := u.must("manage", "move", app.name, "--to", f.nodes[0].peer, "--wait", "--json")
	if bootID() != before {
		t.Errorf("the guest has booted again in its move: %s", out)
	}
	if holder := f.awaitCopies(app.name, nil, 2); holder != f.nodes[0] {
		t.Errorf("after the move the replica runs on %s", holder.dir)
	}
	f.checkKept(u, app, confirmed)
	checkJobs()
}

// TestE2ECopiesOfPostgreSQL kills the host of a database under inserts twenty times.
func TestE2ECopiesOfPostgreSQL(t *testing.T) {
	testtier.NeedAll(t)
	t.Parallel()
	if !hasRealVMs(t) {
		t.Skip("needs guests")
	}
	f, dir := newFleet(t, 3), t.TempDir()
	u := f.as(f.nodes[0])
	u.setUp()
	must(t, os.WriteFile(filepath.Join(dir, "Formfile"), []byte(`NAME db
MEM 512M
NOCOPY
VOLUME /var/lib/postgresql 2G
INSTALL postgresql-15
USER postgres
RUN pg_ctlcluster 15 main start && psql -c "create table rows (n bigint primary key, body text)" && pg_ctlcluster 15 main stop
HEALTHCHECK --timeout=1m CMD /usr/lib/postgresql/15/bin/pg_isready
ENTRYPOINT ["/usr/lib/postgresql/15/bin/postgres", "-D", "/var/lib/postgresql/15/main", "-c", "config_file=/etc/postgresql/15/main/postgresql.conf"]
`), 0o644))
	u.must("ship", dir, "--wait=all", "--timeout", "12m")
	f.killHostsInTurn(counter{name: "db",
		write: `seq $1 999999999 | sed "s/.*/insert into rows values (&, repeat(md5('&'), 8)) returning n;/" | runuser -u postgres -- psql -Atq -v ON_ERROR_STOP=1`,
		read:  `runuser -u postgres -- psql -Atc "select n from rows where body = repeat(md5(n::text), 8)"`}, 20)
}

// TestE2ECopiesOfUnsyncedFiles kills the host of a program that never syncs twenty times. A file counts as confirmed
// three seconds after it was closed.
func TestE2ECopiesOfUnsyncedFiles(t *testing.T) {
	testtier.NeedAll(t)
	t.Parallel()
	if !hasRealVMs(t) {
		t.Skip("needs guests")
	}
	f, dir := newFleet(t, 3, "--takeover-delay", "2s"), t.TempDir()
	u := f.as(f.nodes[0])
	u.setUp()
	must(t, os.WriteFile(filepath.Join(dir, "Formfile"), []byte("NAME uploads\nMEM 256M\nNOCOPY\nVOLUME /data 1G\nENTRYPOINT [\"sleep\", \"infinity\"]\n"), 0o644))
	u.must("ship", dir, "--wait=all", "--timeout", "10m")
	f.killHostsInTurn(counter{name: "uploads",
		write: `for n in $(seq $1 $(($1 + 999))); do printf '%16384s\n' $n >/data/$n; (sleep 3; echo $n) & sleep 0.05; done`,
		read:  `cd /data; awk 'length == 16384 && $1 == FILENAME { print $1 }' [0-9]*`}, 20)
}

// TestE2ECopiesOfAServer kills the host of a server whose /etc changes twenty times.
func TestE2ECopiesOfAServer(t *testing.T) {
	testtier.NeedAll(t)
	t.Parallel()
	if !hasRealVMs(t) {
		t.Skip("needs guests")
	}
	f := newFleet(t, 3)
	u := f.as(f.nodes[0])
	u.setUp()
	u.must("new", "box")
	f.killHostsInTurn(fileCounter("box", "/home"), 20)
}

// killHostsInTurn kills all processes of the app's host while the app writes, counts what its successor
// has, and starts the host again. It returns the confirmed numbers.
func (f *fleet) killHostsInTurn(app counter, kills int) (confirmed []int) {
	for kill := range kills {
		holder := f.awaitCopies(app.name, nil, 2)
		u := f.as(f.nodes[(slices.Index(f.nodes, holder)+1)%len(f.nodes)])
		confirmed = append(confirmed, u.writeUntil(app, (kill+1)*1_000_000, 20+kill, holder.crash)...)
		successor := f.awaitCopies(app.name, holder, 1)
		found := f.checkKept(u, app, confirmed)
		f.t.Logf("RESULT: kill %d, %s to %s: %d confirmed, %d there", kill+1, filepath.Base(holder.dir), filepath.Base(successor.dir), len(confirmed), found)
		holder.run()
	}
	f.awaitCopies(app.name, nil, 2)
	return confirmed
}

// writeUntil lets the app write from first on, and calls kill after count confirmations.
func (u user) writeUntil(app counter, first, count int, kill func()) (confirmed []int) {
	t := u.f.t
	ctx, cancel := context.WithTimeout(context.Background(), bootTime)
	defer cancel()
	cmd := u.command(ctx, u.form, "manage", "exec", "-u", "root", app.name, "--", "sh", "-ec", app.write, "-", strconv.Itoa(first))
	var talk strings.Builder
	cmd.Stderr = &talk
	out, err := cmd.StdoutPipe()
	must(t, err)
	must(t, cmd.Start())
	for lines := bufio.NewScanner(out); lines.Scan(); {
		if n, err := strconv.Atoi(lines.Text()); err == nil && n >= first { // the last line may be cut
			confirmed = append(confirmed, n)
		}
		if len(confirmed) == count {
			kill()
			defer time.AfterFunc(3*time.Second, cancel).Stop() // a dead node sends no end of the stream
		}
	}
	err = cmd.Wait()
	if len(confirmed) < count {
		t.Fatalf("only %d writes were confirmed: %v\n%s", len(confirmed), err, talk.String())
	}
	return confirmed
}

// checkKept fails unless the app has all confirmed numbers. It returns how many it has in all.
func (f *fleet) checkKept(u user, app counter, confirmed []int) int {
	has := map[string]bool{}
	for n := range strings.FieldsSeq(u.must("manage", "exec", "-u", "root", app.name, "--", "sh", "-ec", app.read)) {
		has[n] = true
	}
	if lost := slices.DeleteFunc(slices.Clone(confirmed), func(n int) bool { return has[strconv.Itoa(n)] }); len(lost) > 0 {
		f.t.Fatalf("%d of %d confirmed writes are lost: %v", len(lost), len(confirmed), lost)
	}
	return len(has)
}

// awaitCopies waits until every node but dead shows the replica ready, with so many copies in step. It
// returns the replica's node.
func (f *fleet) awaitCopies(name string, dead *member, inStep int) (holder *member) {
	f.eventually(bootTime, fmt.Sprintf("%s to be ready with %d copies in step", name, inStep), func() error {
		for _, m := range f.nodes {
			if m == dead {
				continue
			}
			var i struct { // the names that outside checks rely on
				Replicas []struct {
					Node   string
					Ready  bool
					Copies []struct{ Node, State string }
				}
			}
			out, talk, _ := f.as(m).run("manage", "inspect", "--json", name)
			if err := json.Unmarshal([]byte(out), &i); err != nil || len(i.Replicas) != 1 {
				return fmt.Errorf("%s%s", out, talk)
			}
			r, found := i.Replicas[0], 0
			for _, c := range r.Copies {
				if c.State == "in-step" {
					found++
				}
			}
			if holder = f.memberOf(r.Node); !r.Ready || holder == dead || found != inStep {
				return fmt.Errorf("%s", out)
			}
		}
		return nil
	})
	return holder
}
