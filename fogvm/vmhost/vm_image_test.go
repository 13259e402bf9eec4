package vmhost

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/internal/vmtest"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/store/run"
)

// imageRig runs a container image that has these layers.
func imageRig(t *testing.T, layers ...string) rig {
	r := quickRig(t)
	r.vm, r.cfg.StopTimeout = vmtest.AsImage(r.vm, layers...), r.patience
	return r
}

func (r rig) awaitLog(t *testing.T, text string) {
	t.Helper()
	testwait.Until(t, r.patience, "the log has "+text, func() bool {
		log, err := os.ReadFile(filepath.Join(r.cfg.Dir, "web-0", rundir.AppLog))
		return err == nil && strings.Contains(string(log), text)
	})
}

// The image has the most layers possible, and no shell, C library or accounts.
func TestImageFindsWhatContainersHave(t *testing.T) {
	t.Parallel()
	layer := vmtest.MakeLayer(t, "busybox f 755 0 0 cat /bin/busybox",
		"etc d 755 0 0", "etc/resolv.conf s 777 0 0 /missing/resolv.conf", "etc/hosts s 777 0 0 hosts",
		"run d 755 0 0", "run/db d 2775 70 71", "run/formation s 777 0 0 /etc", "sys f 644 0 0 true",
		"tmp d 1777 0 0", "tmp/kept f 644 0 0 echo kept", "data d 700 70 71", "data/seed f 600 70 71 echo seed")
	r := imageRig(t, slices.Repeat([]string{layer}, guestwire.MaxLowers-2)...)
	g := &r.vm.Guest
	g.User, g.StopSignal, g.Workdir = "70:71", "SIGUSR2", "/app"
	g.Env, g.Expose = []guestwire.EnvVar{{Key: "discovery.type", Value: "single"}}, []guestwire.Port{{Port: 443}, {Port: 80}}
	g.Entrypoint = []string{"/bin/sh", "-c", `trap 'echo reloaded' HUP; trap 'kill -0 $! && echo "stopped before the worker" >/data/stop; exit' USR2
		echo reopened >/dev/stderr; /busybox httpd -f -p $(hostname -i):80 & while :; do wait; done`}
	r.vm.VolumeBytes, g.Volumes = vmspec.MinDisk, []run.Volume{{Path: "/data", Bytes: vmspec.MinDisk}}
	r.vm.AwaitSecrets, r.vm.Secrets = true, []guestwire.Secret{{Name: "DB", Value: []byte("hunter2"), Env: true}}
	m := r.manage(t)
	m.sync(t, r.vm)
	if s := m.await(t, r, "web-0", "ready", ready); s.Reason != "" {
		t.Errorf("the ready VM has the reason %q, want none", s.Reason)
	}
	for _, c := range []struct{ user, script, want string }{
		{"", "echo /*", "/app /busybox /data /dev /etc /proc /run /sys /tmp"},
		{"", "id -u; id -G; pwd; umask; ulimit -n", "70\n71\n/app\n0022\n1048576"},
		{"", "printenv discovery.type HOSTNAME DB", "single\nweb\nhunter2"},
		{"", "stat -c '%u:%g %a' /run/db /data /dev/shm; echo /data/* /tmp/*", "70:71 2775\n70:71 700\n0:0 1777\n/data/seed /tmp/kept"},
		{"", "hostname -i; cat /etc/resolv.conf", guestwire.Address + "\nnameserver " + guestwire.Gateway},
		{"", "echo a b | gzip | zcat | awk '{print $2}'", "b"},
		{"root", "nsenter -S 99 -G 99 sh -c 'echo dropped >/dev/stdout'", "dropped"},
		{"root", "ip link add test type wireguard; echo from cron >/proc/1/fd/1; kill -HUP 1", ""},
		{"root", "touch /tmp/new; /busybox find /run -name base -prune -o -name seed -print -o -name new -print", ""}, // as rm -rf would walk
		{"root", "cat /run/formation/volumes/*/seed /run/formation/disk/upper/tmp/new", "seed"},
	} {
		out, code := m.exec(t, "web-0", guestwire.ExecRequest{User: c.user, Argv: []string{"bash", "-ec", c.script}})
		if code != 0 || strings.TrimSpace(out) != c.want {
			t.Errorf("%s: code %d, got %q, want %q", c.script, code, out, c.want)
		}
	}
	for _, text := range []string{"reopened", "from cron", "reloaded"} {
		r.awaitLog(t, text)
	}

	// The next release has no layer, and runs as process 1.
	r.vm.Lowers, r.vm.Incarnation, r.vm.Restart = r.vm.Lowers[guestwire.MaxLowers-2:], "2", 1
	g.Env = []guestwire.EnvVar{{Key: "FORMATION_PID1", Value: "1"}}
	g.Entrypoint = []string{"/bin/sh", "-c", `trap exit USR2; sleep 1000 & : >/tmp/x
		echo "process $$ of user $(id -u); $(cat /data/stop)" >/proc/1/fd/1; wait`}
	m.sync(t, r.vm)
	r.awaitLog(t, "process 1 of user 70; stopped before the worker")
}
