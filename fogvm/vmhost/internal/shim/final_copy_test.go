package shim

import (
	"bufio"
	"encoding/json"
	"fmt"
	"net"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/internal/logged"
	"github.com/formthefog/formation/fogvm/vmhost/internal/qmp"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/keeper"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
)

// The shim pauses the guest before QEMU ends, whether or not the guest shuts down. A QEMU that
// cannot stay after the shutdown exits as usual.
func TestStopWithAFinalCopy(t *testing.T) {
	const ended = `{"event":"SHUTDOWN","data":{"guest":true,"reason":"guest-shutdown"},"timestamp":{"seconds":1,"microseconds":2}}`
	for _, c := range []struct {
		name    string
		replies map[string][]string // QEMU's events besides its reply; a missing command fails
		want    []string            // commands
		problem string              // of the copy
	}{
		{"the guest shuts down", map[string][]string{"set-action": {}, "system_powerdown": {ended, stopped}, "stop": {}},
			[]string{"set-action", "system_powerdown", "stop"}, "no volumes"},
		{"the guest does not shut down", map[string][]string{"set-action": {}, "system_powerdown": {}, "stop": {}},
			[]string{"set-action", "system_powerdown", "stop"}, "no volumes"},
		{"an old QEMU", map[string][]string{"system_powerdown": {}}, []string{"set-action", "system_powerdown"}, "CommandNotFound"},
	} {
		t.Run(c.name, func(t *testing.T) {
			ours, theirs := net.Pipe()
			defer theirs.Close()
			cmd := exec.Command("sleep", "1000")
			must(t, cmd.Start())
			exited := make(chan error, 1)
			go func() { exited <- cmd.Wait() }()
			m := &qemuProcess{signal: cmd.Process.Signal, exited: exited, pauses: make(chan struct{}, 1), marks: logged.Marks{Since: map[string]string{"volumes": "first"}}}
			m.qmp = qmp.New(ours, m.onEvent)
			go m.qmp.Run()
			var sent []string
			done := make(chan struct{})
			go func() {
				defer close(done)
				for scanner := bufio.NewScanner(theirs); scanner.Scan(); {
					var command struct {
						Execute string
						ID      int
					}
					if err := json.Unmarshal(scanner.Bytes(), &command); err != nil {
						t.Error(err)
					}
					sent = append(sent, command.Execute)
					events, known := c.replies[command.Execute]
					reply := `{"return":{},"id":%d}`
					if !known {
						reply = `{"error":{"class":"CommandNotFound","desc":"no such command"},"id":%d}`
					}
					for _, line := range append([]string{fmt.Sprintf(reply, command.ID)}, events...) {
						if _, err := fmt.Fprintln(theirs, line); err != nil {
							t.Error(err)
						}
					}
				}
			}()
			s := &shim{keeper: keeper.NewAnswerer(t.TempDir(), testLogger(t)), log: testLogger(t), spec: vmspec.Spec{StopTimeout: 400 * time.Millisecond}}
			copied := s.requestFinalCopy(shimwire.Request{Op: shimwire.OpStop, Name: "copy", Since: "first", Mark: "last"})
			if err := s.stopQEMU(m, false); err == nil || !strings.Contains(err.Error(), "interrupt") {
				t.Errorf("QEMU exited with %v, want an interrupt", err)
			}
			if reply := <-copied; !strings.Contains(reply.Error, c.problem) {
				t.Errorf("the copy: %+v", reply)
			}
			ours.Close()
			<-done
			if !slices.Equal(sent, c.want) {
				t.Errorf("sent %q, want %q", sent, c.want)
			}
		})
	}
}
