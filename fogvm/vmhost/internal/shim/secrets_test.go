package shim

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/yamux"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/keeper"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/durable"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// toldGuest connects a shim to an agent that only sends hello, and returns the shim's messages.
func toldGuest(t *testing.T, s *shim) (told <-chan string) {
	t.Helper()
	ours, theirs := net.Pipe()
	out := make(chan string, 16)
	go func() {
		defer close(out)
		hello := append([]byte("formation-guest"), guestwire.Version)
		if _, err := theirs.Write(hello); err != nil {
			return
		}
		if _, err := io.ReadFull(theirs, hello); err != nil {
			return
		}
		cfg := yamux.DefaultConfig()
		cfg.LogOutput = io.Discard
		session, err := yamux.Server(theirs, cfg)
		if err != nil {
			return
		}
		control, err := session.Accept()
		if err != nil {
			return
		}
		if _, _, err := guestwire.ReadFrame(control); err != nil {
			return
		}
		if guestwire.WriteFrame(control, guestwire.FrameJSON, []byte(`{"hello":{"version":1}}`)) != nil {
			return
		}
		for {
			_, message, err := guestwire.ReadFrame(control)
			if err != nil {
				return
			}
			out <- string(message)
		}
	}()
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		s.followAgents(ctx, ours)
	}()
	t.Cleanup(func() {
		cancel()
		theirs.Close()
		<-done
	})
	return out
}

// nextOf is the next message with this key.
func nextOf(t *testing.T, told <-chan string, key string) string {
	t.Helper()
	for {
		select {
		case m, ok := <-told:
			if !ok {
				t.Fatalf("the channel closed before the %s message", key)
			}
			if strings.HasPrefix(m, `{"`+key+`"`) {
				return m
			}
			if !strings.HasPrefix(m, `{"time"`) {
				t.Fatalf("%s came before %s", m, key)
			}
		case <-time.After(20 * time.Second):
			t.Fatalf("no %s", key)
		}
	}
}

const hunter = "aHVudGVyMg==" // "hunter2", as it would be in a file of JSON

// The guest also gets them again after a reboot, and they are in no file of the run directory.
func TestSecretsComeBeforeTheConfiguration(t *testing.T) {
	dir := t.TempDir()
	s := &shim{keeper: keeper.NewAnswerer(dir, testLogger(t)), log: testLogger(t), secretsArrived: make(chan struct{})}
	s.spec = vmspec.Spec{VM: vmspec.VM{ID: "web-0", AwaitSecrets: true, Secrets: []guestwire.Secret{{Name: "DB", Value: []byte("hunter2")}}}}
	must(t, durable.SaveJSON(filepath.Join(dir, rundir.SpecFile), s.spec))
	told := toldGuest(t, s)
	testwait.Until(t, 20*time.Second, "the reason", func() bool { return s.currentStatus().Reason == "waits for its secrets" })
	select {
	case m := <-told:
		t.Fatalf("the guest received a message before the secrets were set: %s", m)
	default:
	}
	if err := s.setSecrets([]guestwire.Secret{{Name: "DB", Value: []byte("hunter2"), Env: true}}); err != nil {
		t.Fatal(err)
	}
	want := `{"secrets":[{"name":"DB","value":"` + hunter + `","env":true}]}`
	if got := nextOf(t, told, "secrets"); got != want {
		t.Errorf("the agent received %s", got)
	}
	for m := ""; !strings.HasPrefix(m, `{"config"`); { // the set may be sent twice
		m = <-told
		if m == "" || strings.HasPrefix(m, `{"secrets"`) && m != want || strings.HasPrefix(m, `{"config"`) && strings.Contains(m, hunter) {
			t.Fatalf("the agent received %q", m)
		}
	}
	again := toldGuest(t, s)
	if got := nextOf(t, again, "secrets"); got != want {
		t.Errorf("after a reboot the guest received the wrong secrets: %s", got)
	}
	nextOf(t, again, "config")
	testwait.Until(t, 20*time.Second, "the new agent connects", func() bool {
		_, err := s.connectedAgent()
		return err == nil
	})
	if err := s.setSecrets(nil); err != nil {
		t.Fatal(err)
	}
	if got := nextOf(t, again, "secrets"); got != `{"secrets":[]}` {
		t.Errorf("after all secrets were removed, the guest received %s", got)
	}
	err := filepath.WalkDir(dir, func(path string, d os.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		b, err := os.ReadFile(path)
		if strings.Contains(string(b), hunter) || strings.Contains(string(b), "hunter2") {
			err = errors.Join(err, errors.New("a secret is in "+path))
		}
		return err
	})
	if err != nil {
		t.Error(err)
	}
}

func TestBootTimesOutWithoutSecrets(t *testing.T) {
	cmd := exec.Command("sleep", "1000")
	must(t, cmd.Start())
	exited := make(chan error, 1)
	go func() { exited <- cmd.Wait() }()
	s := &shim{keeper: keeper.NewAnswerer(t.TempDir(), testLogger(t)), totalTimeout: 10 * time.Millisecond, firstTimeout: time.Millisecond, stop: make(chan bool, 1), secretsArrived: make(chan struct{}), log: testLogger(t)}
	s.spec.StopTimeout = time.Second
	s.status.AgentAt = time.Now()
	if asked, hung, _ := s.awaitExit(t.Context(), &qemuProcess{signal: cmd.Process.Signal, exited: exited}); asked || !hung {
		t.Errorf("asked %v, hung %v", asked, hung)
	}
}
