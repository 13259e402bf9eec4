//go:build e2e

package e2e

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// TestE2EForwardUnderLoad: a forward from a laptop without a node serves 100 clients that connect at once. It goes
// on after the death of the only node that the laptop was told of.
func TestE2EForwardUnderLoad(t *testing.T) {
	t.Parallel()
	f, app := newFleet(t, 3, "--vm-driver", "fake", "--takeover-delay", "2s"), t.TempDir()
	first := f.nodes[0]
	me := f.via(first)
	me.setUp()
	must(t, os.WriteFile(filepath.Join(app, "Formfile"), []byte("NAME web\nNOCOPY\nEXPOSE 8080\nENTRYPOINT [\"sleep\", \"1d\"]\n"), 0o644))
	me.must("ship", app, "--replicas", "2", "--wait=all", "--timeout", "5m")

	forward := me.command(t.Context(), me.form, "forward", "--via", "stream", "0:8080", "web")
	forward.Stderr = t.Output()
	out, err := forward.StdoutPipe()
	must(t, err)
	must(t, forward.Start())
	defer func() { must(t, errors.Join(forward.Process.Signal(os.Interrupt), forward.Wait())) }()
	address, err := bufio.NewReader(out).ReadString('\n')
	must(t, err)
	visit := func() error {
		c, err := net.Dial("tcp", strings.TrimSpace(address))
		if err != nil {
			return err
		}
		defer c.Close()
		_, err = io.WriteString(c, request)
		if err = errors.Join(err, c.SetDeadline(time.Now().Add(2*time.Minute))); err != nil {
			return err
		}
		if line, err := bufio.NewReader(c).ReadString('\n'); !strings.Contains(line, " 200 ") {
			return fmt.Errorf("the answer is %q: %v", line, err)
		}
		return nil
	}
	burst := func(when string) {
		errs := make([]error, 100)
		var clients sync.WaitGroup
		for n := range errs {
			clients.Go(func() { errs[n] = visit() })
		}
		clients.Wait()
		if errs = slices.DeleteFunc(errs, func(err error) bool { return err == nil }); len(errs) > 0 {
			t.Errorf("%s, %d clients failed: %v", when, len(errs), errs[0])
		}
	}

	burst("at first")
	first.crash()
	f.eventually(3*time.Minute, "the forward to reach another node", visit)
	burst("without the first node")
}
