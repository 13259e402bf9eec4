//go:build e2e

package e2e

import (
	"bufio"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/rig"
	"github.com/formthefog/formation/internal/testing/imagetest"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// Both web and worker listen on port 80. The worker holds a lock, and prints what arrives on a unix socket.
const albumCompose = `name: album
services:
  web:
    image: web
    user: app
    command: httpd -f -p 80 -h /www
    environment: {TOKEN: web-token}
    depends_on: {setup: {condition: service_completed_successfully}}
    ports: [80]
    volumes: [./media:/media, sockets:/var/run/album, static:/www/static:ro]
    mem_limit: 96m
    x-formation: {jobs: {who: {schedule: "@yearly", command: echo $$TOKEN $$(id -un)}}}
    hostname: gallery
    domainname: example.test
    group_add: ["4711"]
    umask: 0o027
    ulimits: {memlock: -1, nofile: {soft: 2000, hard: 2000000}}
    tmpfs: ["/run:uid=1234,gid=4711,mode=775,size=8m", "/cache:uid=1234,noexec"]
  restore:
    image: worker
    command: sh -c 'echo restored >>/share/restores'
    profiles: [restore]
    volumes: [./media:/share]
    mem_limit: 32m
  setup:
    image: worker
    command: sh -c 'echo set up >/share/setup'
    volumes_from: [worker]
    mem_limit: 32m
  worker:
    image: worker
    command: sh -c 'httpd -p 80 -h /www; ln -s /sockets/log /dev/log; exec /run/formation/bin/flock /share/lock syslogd -n -O -'
    healthcheck: {test: test -S /sockets/log, timeout: 60s}
    environment: {TOKEN: worker-token}
    secrets: [key]
    volumes: [./media:/share, sockets:/sockets, static:/static, run:/var/run]
    mem_limit: 64m
  sidecar:
    image: web
    command: httpd -f -p 81 -h /etc
    network_mode: service:worker
    volumes: [run:/run, {type: volume, source: bare, target: /home, volume: {nocopy: true}}]
    tty: true
    pre_stop: [{command: "sh -c 'sleep 3; echo $$WHO $$(wget -qO- localhost/name) >/run/last'", environment: [WHO=sidecar]}]
    stop_grace_period: 2m
    healthcheck: {test: wget -qO- localhost/name, timeout: 60s}
    mem_limit: 32m
  proxy:
    image: web
    command: sleep 1d
    profiles: [outside]
    depends_on: [web, worker]
    mem_limit: 128m
volumes: {sockets: &small {x-formation: {size: 1G}}, static: *small, run: *small, bare: *small}
secrets: {key: {file: key}}
`

// TestE2ESharedVM: services of two images share a file, a lock and a unix socket, and nothing else.
// It also shows the keys that only a guest applies.
func TestE2ESharedVM(t *testing.T) {
	t.Parallel()
	if !hasRealVMs(t) {
		t.Skip("needs guests")
	}
	base := requireEnv(t, "FORMATION_BASE")
	registry, musl := imagetest.NewRegistry(), imagetest.Must(imagetest.Musl())
	t.Cleanup(registry.Close)
	for name, img := range map[string]v1.Image{
		"web":    imagetest.Must(imagetest.Extend(musl, nil, imagetest.File("www/name", "I am web\n"))),
		"worker": imagetest.Must(imagetest.Extend(musl, nil, imagetest.File("www/name", "I am worker\n"), imagetest.File("static/style", "bold\n"))),
	} {
		imagetest.Must(registry.Push("library/"+name+":latest", img))
	}
	f := newFleet(t, 1, "--mesh", "userspace")
	u, dir := f.as(f.nodes[0]), t.TempDir()
	u.extra = append(u.extra, packer.MirrorsVariable+"=*="+registry.Host, "COMPOSE_FILE="+filepath.Join(dir, "compose.yaml"))
	u.must("kit", "init", "--yes", "--no-password")
	u.must("base", "import", base)
	write := func(name, text string) { writeProjectFile(t, filepath.Join(dir, name), text) }
	write("compose.yaml", albumCompose)
	write("media/default", "default picture\n")
	write("key", "worker-key\n")
	words := func(args ...string) string { return strings.Join(strings.Fields(u.must(args...)), " ") }
	expect := func(want string, args ...string) {
		t.Helper()
		if got := words(args...); !strings.Contains(got, want) {
			t.Errorf("form %s: %q, want %q", args, got, want)
		}
	}
	inside := func(service, want, script string) {
		t.Helper()
		expect(want, "manage", "exec", "album-"+service, "--", "sh", "-ec", script)
	}

	expect("album-restore: created album-setup: created album-sidecar: created album-web: created album-worker: created", "up", "-d", "--profile", "restore")
	inside("web", "gallery web-token app set up bold locked clean", `echo photo >/media/upload
		echo $(hostname) $TOKEN $(id -un); cat /media/setup /www/static/style; flock -n /media/lock true || echo locked
		cat /proc/[0-9]*/environ 2>/dev/null | grep -q 'worker-toke[n]' || grep -rqs 'worker-ke[y]' /run/secrets || echo clean`)
	inside("worker", "default picture photo worker-token worker-key I am web I am worker root:x", `cat /share/default /share/upload; echo $TOKEN; cat /run/secrets/key
		wget -qO- web/name worker/name localhost:81/passwd; nslookup -type=a album-web 127.0.0.11; echo 7 >/run/pid`)
	expect("web-token app", "jobs", "run", "album-web", "web-who")
	inside("web", "gallery.example.test 0027 unlimited unlimited 2000 2000000 4711 1234 4711 775 8192 1234 noexec", `hostname -f; p=/proc/$(pidof httpd | cut -d' ' -f1)
		awk '/^Umask/ {print $2}' $p/status; awk '/locked memory/ {m = $4 " " $5} /open files/ {f = $4 " " $5} END {print m, f}' $p/limits; grep ^Groups $p/status | grep -o 4711
		mkdir /run/own; stat -c '%u %g %a' /run; df -k /run | awk 'END {print $2}'; stat -c %u /cache; grep ' /cache ' /proc/mounts | grep -o noexec`)
	inside("sidecar", "album-sidecar [] /dev/pts/", "hostname; echo \"[$(ls /home)]\"; readlink /proc/$(pidof httpd | cut -d' ' -f1)/fd/0")
	inside("sidecar", "7 no secret", "cat /run/pid; grep -rqs worker-key /run/secrets || echo no secret")
	expect("", "manage", "exec", "-u", "root", "album-web", "--", "sh", "-ec", "ln -s /var/run/album/log /dev/log; logger through the socket")
	f.eventually(2*time.Minute, "the message in the worker's log", func() error {
		if log := u.must("logs", "album-worker"); !strings.Contains(log, "through the socket") || strings.Contains(log, "worker | ") {
			return fmt.Errorf("the log is %q", log)
		}
		return nil
	})
	if log := u.must("logs", "album-web"); strings.Contains(log, "through the socket") {
		t.Errorf("the log of web has a line of the worker: %q", log)
	}
	for _, service := range []string{"web", "worker"} {
		forward := u.command(t.Context(), u.form, "forward", "0:80", "album-"+service)
		out := imagetest.Must(forward.StdoutPipe())
		forward.Stderr = nil
		must(t, forward.Start())
		at := strings.TrimSpace(imagetest.Must(bufio.NewReader(out).ReadString('\n')))
		f.eventually(2*time.Minute, "the page of "+service, func() error { return expectShopPage("http://"+at+"/name", "I am "+service+"\n") })
		must(t, forward.Process.Signal(os.Interrupt))
		must(t, forward.Wait())
	}

	// The sidecar stops while the worker still answers, and the next boot does not repeat the restore.
	u.must("down")
	expect("album-web: started", "up", "-d")
	inside("worker", "[restored] sidecar I am worker", `echo "[$(cat /share/restores)]"; cat /run/last`)
	expect("album-restore: skipped", "up", "-d")
	if !testtier.All() {
		return
	}

	u.must("up", "-d", "--profile", "restore")
	inside("worker", "[restored restored]", `echo "[$(cat /share/restores)]"`)

	expect("album-proxy: created album-restore: skipped album-setup: unchanged", "up", "-d", "--profile", "outside")
	inside("proxy", "I am web I am worker", "wget -qO- web/name worker/name")
	inside("worker", "reached", "ping -c 1 -W 60 proxy && echo reached")
	expect("I am worker", "ssh", "album-worker", "--", "cat", "/www/name")
	expect("I am worker worker-token worker-key default picture", "run", "album-worker", "--", "sh", "-ec", "cat /www/name; echo $TOKEN; cat /run/secrets/key /share/default")

	started := []string{"manage", "exec", "album-web", "--", "cut", "-d", " ", "-f", "22", "/proc/1/stat"}
	before := rig.LastLine(u.must(started...))
	write("compose.yaml", strings.Replace(albumCompose, "@yearly", "@monthly", 1))
	u.must("up", "-d", "--profile", "outside")
	expect("web-who @monthly", "jobs", "album-web")
	u.must("jobs", "add", "album-worker", "long", "@yearly", "--", "sleep", "1d")
	u.must("jobs", "run", "album-worker", "long", "--detach")
	u.must("manage", "restart", "album-worker", "--wait")
	expect(before, started...)
	expect("interrupted", "jobs", "album-worker")
	inside("worker", "", "rm /sockets/log")
	f.eventually(5*time.Minute, "the failure of the worker", func() error {
		if got := words("status", "album-worker"); !strings.Contains(got, "FAILURE") {
			return fmt.Errorf("the status is %s", got)
		}
		return nil
	})
	expect("SUCCESS", "status", "album-web")

	u.must("manage", "stop", "album-sidecar")
	u.must("wait", "album-sidecar", "--for", "stopped")
	u.must("wait", "album-web")
	expect("stopped", "status", "album-sidecar", "--json")
	u.must("clone", "album-web", "copy")
	u.must("wait", "copy-worker")
	expect("long @yearly UTC the jobs are paused", "jobs", "copy")
	expect("photo worker-token I am web", "manage", "exec", "copy-worker", "--", "sh", "-ec", "cat /share/upload; echo $TOKEN; wget -qO- web/name")
	u.must("rm", "--yes", "copy", "copy-worker", "copy-setup", "copy-restore", "copy-sidecar")

	// The other services leave. The data stays with web.
	write("compose.yaml", "name: album\nservices:\n  web: {image: web, user: app, command: sleep 1d, volumes: [./media:/pictures], mem_limit: 128m}\n")
	expect("album-web: updated", "up", "-d", "--remove-orphans")
	inside("web", "photo", "cat /pictures/upload")
}

func TestE2ERenameInASharedVM(t *testing.T) {
	testtier.NeedAll(t)
	t.Parallel()
	if !hasRealVMs(t) {
		t.Skip("needs guests")
	}
	base, registry := requireEnv(t, "FORMATION_BASE"), imagetest.NewRegistry()
	t.Cleanup(registry.Close)
	imagetest.Must(registry.Push("library/app:latest", imagetest.Must(imagetest.Musl())))
	f := newFleet(t, 1, "--mesh", "userspace")
	u, file := f.as(f.nodes[0]), filepath.Join(t.TempDir(), "compose.yaml")
	u.extra = append(u.extra, packer.MirrorsVariable+"=*="+registry.Host, "COMPOSE_FILE="+file)
	u.must("kit", "init", "--yes", "--no-password")
	u.must("base", "import", base)
	up := func(services ...string) {
		text := "name: shop\nvolumes: {data: {x-formation: {size: 1G}}}\nservices:\n"
		for _, name := range services {
			text += "  " + name + ": {image: app, command: sleep 1d, volumes: [data:/data], mem_limit: 64m}\n"
		}
		writeProjectFile(t, file, text)
		u.must("up", "-d", "--remove-orphans")
	}
	up("db", "worker")
	u.must("exec", "shop-worker", "--", "sh", "-c", "echo kept >/note")
	up("db", "jobs")
	up("db", "jobs", "worker")
	for service, want := range map[string]string{"jobs": "kept", "worker": "none"} {
		if got := rig.LastLine(u.must("exec", "shop-"+service, "--", "sh", "-c", "cat /note || echo none")); got != want {
			t.Errorf("%s has %q, want %q", service, got, want)
		}
	}
}
