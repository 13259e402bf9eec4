package written

import (
	"io/fs"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/internal/codes"
)

func TestNoise(t *testing.T) {
	for _, c := range []struct {
		mode  fs.FileMode
		want  bool
		names []string
	}{
		{0, true, []string{
			"/tmp/a", "/var/tmp/a", "/run/a", "/var/log/app/a.txt", "/var/cache/a", "/var/lib/apt/lists/a", "/app/server.pid", "/etc/resolv.conf.form-new",
			"/app/log/production.log", "/app/storage/logs/2027-01-05.log", "/root/.npm/_logs/debug.log", "/root/.bash_history",
			"/etc/hosts", "/app/shop.db-shm",
		}},
		{0, false, []string{
			"/tmpfile", "/app/tmp/a", "/var/logs/a", "/app/app.log", "/app/log/visits.csv", "/app/.cache", "/app/shop.db-wal",
			"/data/000003.log", "/data/log/000003.log", "/etc/passwd",
		}},
		{fs.ModeDir, true, []string{"/tmp", "/root/.cache", "/app/__pycache__"}},
		{fs.ModeDir, false, []string{"/var", "/app/cache", "/app/log", "/app/a.pid"}},
		{fs.ModeSocket, true, []string{"/app/a"}},
		{fs.ModeNamedPipe, true, []string{"/app/a"}},
	} {
		for _, name := range c.names {
			if got := isNoise(name, c.mode); got != c.want {
				t.Errorf("isNoise(%q, %v) = %v", name, c.mode, got)
			}
		}
	}
}

func TestLevel(t *testing.T) {
	const nothing, atStartUp, hasData = codes.WrittenNothing, codes.WrittenAtStartUp, codes.WrittenData
	const pack = "put app/main v1; put app/conf TEMPLATE; db app/seed.db seed; ln app/main app/twin; ln -s main app/link; mkdir tmp var; ln -s ../tmp app/spool"
	for _, c := range []struct {
		name         string
		setup        Setup
		start, serve string
		want         codes.Written
	}{
		{name: "no write", want: nothing},
		{name: "logs and caches", serve: "put var/log/a x; put app/logs/a.log x; put app/__pycache__/a x; put app/a.pid 7; mkfifo app/pipe", want: nothing},
		{name: "a link into /tmp", serve: "put app/spool/a x", want: nothing},
		{name: "empty folders", serve: "mkdir -p app/uploads/2027", want: nothing},
		{name: "chown -R at the start", start: "chown -Rh 1000 app", want: nothing},
		{name: "chmod -R later", serve: "chmod -R g+w app", want: nothing},
		{name: "a database that is only read", serve: ": >>app/seed.db; put app/seed.db-wal ''; put app/seed.db-shm index", want: nothing},
		{name: "an ephemeral path", setup: Setup{Ephemeral: []string{"/app/out"}}, serve: "put app/out/a x", want: nothing},
		{name: "a mount point", setup: Setup{Mounted: []string{"/app/out"}}, serve: "put app/out ''", want: nothing},

		{name: "a generated key", start: "put app/key secret", want: atStartUp},
		{name: "a filled-in template", start: "sed -i s/TEMPLATE/filled/ app/conf", want: atStartUp},
		{name: "the same template again", start: "put app/conf filled", serve: "rm app/conf; put app/conf filled", want: atStartUp},
		{name: "a deletion at the start", start: "rm app/conf", want: atStartUp},
		{name: "another owner of a start-up file", start: "put app/key secret", serve: "chown 1000 app/key", want: atStartUp},

		{name: "a new file", serve: "put app/shop.db x", want: hasData},
		{name: "an empty file", serve: "put app/done ''", want: hasData},
		{name: "a name that is not UTF-8", serve: `put "$(printf 'app/\377')" x`, want: hasData},
		{name: "beside an ephemeral path", setup: Setup{Ephemeral: []string{"/app/out"}}, serve: "put app/outbox x", want: hasData},
		{name: "a pack's file with its old size", serve: "put app/main v2", want: hasData},
		{name: "a start-up file with its old size", start: "put app/key one; put app/conf one", serve: "put app/conf two", want: hasData},
		{name: "a start-up file under a new name", start: "put app/key secret", serve: "mv app/key app/key.old", want: hasData},
		{name: "a deletion", serve: "rm app/conf", want: hasData},
		{name: "a journal", serve: ": >>app/seed.db; put app/seed.db-wal order", want: hasData},
		{name: "a file that a link of the pack leads to", serve: "rm app/spool; put app/spool/a x; cp -p app/spool/a tmp/a", want: hasData},
	} {
		t.Run(c.name, func(t *testing.T) {
			m := newMachine(t, needMounts(t))
			m.setup = c.setup
			m.start(m.build(pack), c.start)
			m.run(c.serve)
			m.wantLevel(c.want)
			for _, end := range []func(){m.cutPower, m.stop} {
				end()
				m.start(m.pack, "")
				m.wantLevel(c.want)
			}
		})
	}
}

func TestFilesOfTheAgentAreNoReasonToKeepADisk(t *testing.T) {
	m := newMachine(t, needMounts(t))
	m.start(m.build("put etc/passwd root"), "")
	m.stop()
	m.mountPack(m.pack)
	m.mountRoot(m.pack)
	var err error
	m.disk, _, err = Begin(m.home, m.setup)
	check(t, err)
	m.run("put etc/passwd root,app; put home/app/.profile x")
	check(t, m.disk.StartPrograms(m.user))
	m.becomeReady()
	m.wantLevel(codes.WrittenNothing)
	m.run("put etc/passwd root,app,ann")
	m.wantLevel(codes.WrittenData)
}

func TestStartUpEndsAtTheGivenTime(t *testing.T) {
	m := newMachine(t, needMounts(t))
	m.boot(m.build("put app/main v1"))
	m.run("put app/key secret")
	ready := time.Now()
	awaitTick(t)
	m.run("put app/order 1")
	m.wantLevel(codes.WrittenAtStartUp)
	check(t, m.disk.EndStartUp(ready))
	check(t, m.disk.EndStartUp(time.Now()))
	m.wantLevel(codes.WrittenData)
	m.run("rm app/order")
	m.wantLevel(codes.WrittenData) // for the rest of this run
	m.stop()
	m.start(m.pack, "")
	m.wantLevel(codes.WrittenAtStartUp)
}

func TestPowerCutInTheStartUpLeavesData(t *testing.T) {
	m := newMachine(t, needMounts(t))
	m.boot(m.build("put app/main v1"))
	m.run("put app/key secret")
	m.cutPower()
	m.start(m.pack, "")
	m.wantLevel(codes.WrittenData)
}

// A write to a page that is dirty already changes no time.
func TestWriteThroughMemoryIsData(t *testing.T) {
	m := newMachine(t, needMounts(t))
	m.boot(m.build("db app/mapped.mdb seed"))
	f, err := os.OpenFile(m.root+"/app/mapped.mdb", os.O_RDWR, 0)
	check(t, err)
	_, err = f.WriteString("open")
	check(t, err)
	page, err := unix.Mmap(int(f.Fd()), 0, 512, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	check(t, err)
	check(t, f.Close())
	copy(page, "start")
	m.becomeReady()
	copy(page, "order")
	check(t, unix.Munmap(page))
	m.wantLevel(codes.WrittenData)
	m.stop()
	if m.boot(m.build("db app/mapped.mdb other")) == nil {
		t.Errorf("the new pack has replaced the file: %q", m.view())
	}
}
