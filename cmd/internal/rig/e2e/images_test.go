//go:build e2e

package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/formthefog/formation/cmd/internal/rig"
	"github.com/formthefog/formation/internal/testing/imagetest"
	"github.com/formthefog/formation/store"
)

// stockClients uses OpenSSH and rsync on the instance $1 over one connection. $2 is the
// address of its web server.
const stockClients = `set -eux
ssh -F config -fNM -L "$PWD/web:$2" "$1" >/dev/null 2>&1
trap 'ssh -F config -O exit "$1"' EXIT
mkdir tree; head -c 500000 /dev/urandom >tree/blob; chmod 750 tree/blob
ssh -F config "$1" 'echo "$TOKEN"; exit 7' || echo "exit $?"
ssh -F config -tt "$1" 'stty size' | tr -d '\r'
curl -sS --noproxy '*' --unix-socket web http://localhost/
scp -F config -rp tree "$1:/tmp/scp"
printf 'rename /tmp/scp/blob /tmp/blob\nget -p /tmp/blob by-sftp\n' | sftp -F config -b - "$1" >&2
rsync -a -e 'ssh -F config' tree/ "$1:/tmp/rsync"
scp -F config "$1:/tmp/rsync/blob" by-scp
cmp tree/blob by-sftp; cmp tree/blob by-scp; stat -c %a by-sftp
`

// TestE2EImages logs in to a Debian, a musl and a scratch image, none of which has an SSH server.
func TestE2EImages(t *testing.T) {
	t.Parallel()
	if !hasRealVMs(t) {
		t.Skip("needs real guests")
	}
	f := newFleet(t, 1)
	me := f.as(f.nodes[0])
	me.setUp()
	expect := func(want string, args ...string) {
		t.Helper()
		if got := strings.TrimSpace(me.must(args...)); got != want {
			t.Errorf("form %q: got %q, want %q", args, got, want)
		}
	}
	logIn := func(name, port string, img v1.Image, edit func(*v1.Config)) {
		dir := filepath.Join(f.dir, name)
		write := func(file, text string) {
			must(t, os.WriteFile(filepath.Join(dir, file), []byte(text), 0o600))
		}
		must(t, errors.Join(os.Mkdir(dir, 0o700), imagetest.Save(dir+".tar", name+":1", imagetest.Must(imagetest.Extend(img, edit)))))
		write("env", "TOKEN=hunter2\n")
		me.must("ship", dir+".tar", "--name", name, "--replicas", "1", "--env-file", dir+"/env", "--wait", "--timeout", "10m")
		if page := me.with(request).must("proxy", "--via", "stream", name, port); rig.LastLine(page) != name {
			t.Errorf("%s answers %q", name, page)
		}
		write("config", fmt.Sprintf("ControlPath %s/master\n%s", dir, me.must("ssh-config", name)))
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
		defer cancel()
		var talk strings.Builder
		cmd := me.command(ctx, "sh", "-c", stockClients, "sh", name, name+":"+port)
		cmd.Dir, cmd.Stderr, cmd.WaitDelay = dir, &talk, time.Minute
		if out, err := cmd.Output(); err != nil || string(out) != "hunter2\nexit 7\n24 80\n"+name+"\n750\n" {
			t.Errorf("%s: %v, got %q\n%s", name, err, out, &talk)
		}
	}

	// This image uses the DNS port.
	logIn("debian", "53", imagetest.Must(imagetest.Debian(baseRootFile(t))), func(c *v1.Config) {
		c.ExposedPorts, c.Cmd = map[string]struct{}{"53/tcp": {}}, []string{"/httpd", "-f", "-h", "/www", "-p", "53"}
	})
	me.must("rm", "debian", "--yes")

	// This image uses port 22 itself, and listens only on the address of its host name.
	logIn("musl", "22", imagetest.Must(imagetest.Musl()), func(c *v1.Config) {
		c.User, c.ExposedPorts = "app", map[string]struct{}{"22/tcp": {}}
		c.Cmd = []string{"sh", "-c", "exec /httpd -f -h /www -p $(resolve $HOSTNAME):22"}
	})
	expect("app /home/app "+stringOrEmpty(me.instance("musl").Replicas[0].Address), "ssh", "app@musl", "--", "echo $(id -un) $PWD $(resolve musl)")
	me.must("rm", "musl", "--yes")

	logIn("scratch", "8080", imagetest.Must(imagetest.Scratch()), func(c *v1.Config) {
		c.User, c.Volumes = "70", map[string]struct{}{"/data": {}}
	})
	me.tryDockerHabits(t, "scratch")
	expect("scratch: secret FLOWER is removed", "secret", "rm", "scratch", "FLOWER")
	// Commit, backup and restore need neither the image's tools nor its user.
	backup := filepath.Join(f.dir, "backup")
	expect("", "commit", "scratch", "--dry-run")
	expect("", "manage", "exec", "root@scratch", "--", "sh", "-c", "echo saved >/data/row; echo committed >/note")
	me.must("backup", "scratch", "-o", backup)
	me.must("commit", "scratch", "--ready-within", "10m")
	expect("committed", "manage", "exec", "scratch", "--", "cat", "/note")
	me.must("restore", backup, "--name", "copy")
	expect("saved", "manage", "exec", "copy", "--", "cat", "/data/row")
}

func baseRootFile(t *testing.T) string {
	s := imagetest.Must(store.Open(store.Config{Dir: t.TempDir()}))
	defer s.Close()
	car := imagetest.Must(os.Open(requireEnv(t, "FORMATION_BASE")))
	defer car.Close()
	base := imagetest.Must(s.Base(t.Context(), imagetest.Must(s.Import(t.Context(), car))))
	return imagetest.Must(s.Path(base.Rootfs))
}
