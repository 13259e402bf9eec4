package shim

import (
	"context"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/fogvm/vmhost/internal/guestnet"
	"github.com/formthefog/formation/fogvm/vmhost/internal/launch"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/internal/vmtest"
	"github.com/formthefog/formation/fogvm/vmhost/keeper"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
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
	s := &shim{keeper: keeper.NewAnswerer(dir, testLogger(t)), spec: spec, log: testLogger(t), status: vmspec.Status{Phase: vmspec.Launching}}
	s.secrets = []guestwire.Secret{{Name: "DB", Value: []byte(secret)}}
	app, err := os.Create(filepath.Join(dir, rundir.AppLog))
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
		log, err := os.ReadFile(filepath.Join(s.dir, rundir.AppLog))
		return err == nil && strings.Contains(string(log), text)
	})
}

// patience limits a boot.
const patience = 6 * time.Minute

// prepareRunDir returns the folder of a VM whose keeper has failed to start.
func prepareRunDir(t *testing.T, vm vmspec.VM) string {
	agent, err := vmtest.BuildAgent(t.TempDir())
	must(t, err)
	cfg := vmhost.Config{Dir: t.TempDir(), ShimCommand: []string{"/bin/false"}, GuestBinary: agent, Templates: "off", Backoff: time.Hour, Logger: testLogger(t)}
	m, err := vmhost.New(cfg)
	must(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	ended := make(chan error, 1)
	go func() { ended <- m.Run(ctx) }()
	must(t, m.Sync(ctx, []vmspec.VM{vm}))
	testwait.Until(t, patience, "the start has failed", func() bool {
		return slices.ContainsFunc(m.List(), func(s vmspec.Status) bool { return s.Phase == vmspec.Failed })
	})
	cancel()
	must(t, <-ended)
	return filepath.Join(cfg.Dir, vm.ID)
}

// The guest cannot tell this from a live move.
func TestGuestGoesOnWithAnotherShim(t *testing.T) {
	testtier.NeedAll(t)
	const app = `echo $$ >/run/app.pid; echo started; /busybox nc -l -p 8080 -e /busybox sh -c 'echo open; /busybox cat'; echo the connection has ended; /busybox sleep 3600`
	for _, init := range []string{guestwire.InitAgent, guestwire.InitSystemd, "image"} {
		t.Run(init, func(t *testing.T) {
			vm, layer := vmtest.NewVM(t), vmtest.MakeLayer(t, "busybox f 755 0 0 cat /bin/busybox")
			vm.Lowers, vm.Guest.Init = append([]string{layer}, vm.Lowers...), init
			if init == "image" {
				vm = vmtest.AsImage(vm, layer)
			}
			g := &vm.Guest
			g.Entrypoint, g.Expose, g.Health = []string{"/bin/sh", "-c", app}, nil, &guestwire.Health{Kind: guestwire.HealthCommand, Command: []string{"/busybox", "true"}}
			dir, spec := prepareRunDir(t, vm), vmspec.Spec{}
			must(t, durable.ReadJSON(filepath.Join(dir, rundir.SpecFile), &spec))
			child, err := launch.QEMU(dir, spec, nil, nil, false)
			must(t, err)
			m, err := attachQEMU(child, spec, nil, nil, io.Discard)
			must(t, err)
			defer m.close()
			defer m.kill("the test has ended")
			go io.Copy(io.Discard, m.console)

			old := lendVM(t, spec, m, "old", nil)
			testwait.Until(t, patience, "ready", func() bool { return old.currentStatus().Ready })
			const identity = "/busybox cat /run/app.pid /proc/sys/kernel/random/boot_id"
			before := old.output(identity)
			testwait.UntilNil(t, patience, "an idle connection", func() error {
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
			testwait.Until(t, patience, "ready again", func() bool { return next.currentStatus().Ready })
			t.Logf("ready after %v", time.Since(began))
			if was, is := old.currentStatus(), next.currentStatus(); is.SSHHostKey != was.SSHHostKey || !is.ReadyAt.Equal(was.ReadyAt) {
				t.Errorf("the status was %+v, and is %+v", was, is)
			}
			if after := next.output(identity); after != before {
				t.Errorf("the process or boot ID changed from %q to %q", before, after)
			}
			next.awaitLog("started")
			next.awaitLog("the connection has ended")
			testwait.Until(t, patience, "the new secret, and the end of the old command", func() bool {
				return next.output("/busybox cat /run/secrets/DB; [ ! -d /proc/$(/busybox cat /run/exec.pid) ] || echo runs") == "new"
			})

			next.leave()
			must(t, m.agent.Close())
			select {
			case <-m.exited:
			case <-time.After(patience):
				t.Error("the guest runs on without any host")
			}
		})
	}
}
