package vmhost

import (
	"context"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/guestnet"
	"github.com/formthefog/formation/fogvm/vmhost/internal/launch"
	"github.com/formthefog/formation/fogvm/vmhost/internal/vmspec"
	"github.com/formthefog/formation/internal/durable"
	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// lentConn is a socket of QEMU that outlives the shim that closes it.
type lentConn struct{ net.Conn }

func (c lentConn) Close() error { return c.SetDeadline(time.Unix(1, 0)) }

// lentShim is a shim in this process, for a QEMU that other shims use before or after it.
type lentShim struct {
	*shim
	t     *testing.T
	dir   string
	leave func() // ends the shim without a word to the guest
}

func lendVM(t *testing.T, spec vmspec.Spec, m *qemuProcess, secret string, from *guestHandover) lentShim {
	dir := t.TempDir()
	s := &shim{keeper: testKeeper(t, dir).answer, spec: spec, log: testLogger(t), status: Status{Phase: Launching}}
	s.secrets = []guestwire.Secret{{Name: "DB", Value: []byte(secret)}}
	app, err := os.Create(filepath.Join(dir, appLog))
	if err != nil {
		t.Fatal(err)
	}
	s.app = app
	s.net, err = guestnet.NewNetwork(guestnet.Config{Logger: s.log})
	must(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	var parts sync.WaitGroup
	parts.Go(func() { _ = s.net.Serve(ctx, lentConn{m.nic}) }) // fails when the shim leaves
	parts.Go(func() {
		if from == nil {
			s.followAgents(ctx, lentConn{m.agent})
		} else {
			s.followMovedAgent(ctx, lentConn{m.agent}, *from)
		}
	})
	t.Cleanup(func() {
		parts.Wait()
		s.net.Close()
		s.app.Close()
	})
	return lentShim{s, t, dir, func() {
		cancel()
		parts.Wait()
		must(t, m.nic.SetDeadline(time.Time{}))
		must(t, m.agent.SetDeadline(time.Time{}))
	}}
}

func (s lentShim) start(script string) net.Conn {
	stream, err := s.openExec(&guestwire.ExecRequest{Argv: []string{"/bin/sh", "-c", script}})
	must(s.t, err)
	return stream
}

func (s lentShim) output(script string) string {
	var out strings.Builder
	_, err := guestwire.RunExec(s.t.Context(), s.start(script), guestwire.ExecIO{Stdout: &out, Stderr: &out})
	must(s.t, err)
	return out.String()
}

func (s lentShim) awaitLog(text string) {
	s.t.Helper()
	testwait.Until(s.t, time.Minute, "the log has "+text, func() bool {
		log, err := os.ReadFile(filepath.Join(s.dir, appLog))
		return err == nil && strings.Contains(string(log), text)
	})
}

// The guest cannot tell this from a live move.
func TestGuestGoesOnWithAnotherShim(t *testing.T) {
	testtier.NeedAll(t)
	const app = `echo $$ >/run/app.pid; echo started; /busybox nc -l -p 8080 -e /busybox sh -c 'echo open; /busybox cat'; echo the connection has ended; /busybox sleep 3600`
	for _, init := range []string{guestwire.InitAgent, guestwire.InitSystemd, "image"} {
		t.Run(init, func(t *testing.T) {
			r, layer := qemuRig(t), makeLayer(t, "busybox f 755 0 0 cat /bin/busybox")
			r.vm.Lowers, r.vm.Guest.Init = append([]string{layer}, r.vm.Lowers...), init
			if init == "image" {
				r = imageRig(t, layer)
			}
			g := &r.vm.Guest
			g.Entrypoint, g.Expose, g.Health = []string{"/bin/sh", "-c", app}, nil, &guestwire.Health{Kind: guestwire.HealthCommand, Command: []string{"/busybox", "true"}}
			r.quick, r.cfg.Templates, r.cfg.ShimCommand, r.cfg.Backoff = false, "off", []string{"/bin/false"}, time.Hour
			manager := r.manage(t) // it only prepares the folder
			manager.sync(t, r.vm)
			manager.await(t, r, "web-0", "failed", func(s Status) bool { return s.Phase == Failed })
			manager.end(t)
			dir, spec := filepath.Join(r.cfg.Dir, "web-0"), vmspec.Spec{}
			must(t, durable.ReadJSON(filepath.Join(dir, specFile), &spec))
			child, err := launch.QEMU(dir, spec, nil, nil, false)
			must(t, err)
			m, err := attachQEMU(child, spec, nil, nil, io.Discard)
			must(t, err)
			defer m.close()
			defer m.kill("the test has ended")
			go io.Copy(io.Discard, m.console)

			old := lendVM(t, spec, m, "old", nil)
			testwait.Until(t, r.patience, "ready", func() bool { return old.currentStatus().Ready })
			const identity = "/busybox cat /run/app.pid /proc/sys/kernel/random/boot_id"
			before := old.output(identity)
			testwait.UntilNil(t, r.patience, "an idle connection", func() error {
				c, err := old.net.DialTCP(t.Context(), 8080)
				if err == nil {
					_, err = c.Read(make([]byte, 5))
				}
				return err
			})
			flood := old.start("echo $$ >/run/exec.pid; exec /busybox yes")
			_, _, err = guestwire.ReadFrame(flood)
			must(t, err)
			handover, err := old.handOverGuest()
			must(t, err)
			old.leave()
			_, err = m.agent.Write([]byte{0, 0, 0, 0, 0})
			must(t, err)

			began := time.Now()
			next := lendVM(t, spec, m, "new", &handover)
			testwait.Until(t, r.patience, "ready again", func() bool { return next.currentStatus().Ready })
			t.Logf("ready after %v", time.Since(began))
			if was, is := old.currentStatus(), next.currentStatus(); !is.CanChangeShims || is.SSHHostKey != was.SSHHostKey || !is.ReadyAt.Equal(was.ReadyAt) {
				t.Errorf("the status was %+v, and is %+v", was, is)
			}
			if after := next.output(identity); after != before {
				t.Errorf("the process or boot ID changed from %q to %q", before, after)
			}
			next.awaitLog("started")
			next.awaitLog("the connection has ended")
			testwait.Until(t, r.patience, "the new secret, and the end of the old command", func() bool {
				return next.output("/busybox cat /run/secrets/DB; [ ! -d /proc/$(/busybox cat /run/exec.pid) ] || echo runs") == "new"
			})

			next.leave()
			must(t, m.agent.Close())
			select {
			case <-m.exited:
			case <-time.After(r.patience):
				t.Error("the guest runs on without any host")
			}
		})
	}
}
