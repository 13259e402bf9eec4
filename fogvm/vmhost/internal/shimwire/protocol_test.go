package shimwire

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip"

	"github.com/formthefog/formation/fogvm/vmhost/internal/qmp"
	"github.com/formthefog/formation/internal/codes"
)

func TestErrorsOfShimsHaveCodes(t *testing.T) {
	var sent Reply
	sent.SetError(qmp.ErrGone)
	sent.Error = "reworded"
	reworded, err := json.Marshal(sent)
	must(t, err)
	for line, want := range map[string]codes.Code{
		`{}`: "", string(reworded): codes.VMEnded,
		`{"error": "` + qmp.ErrGone.Error() + `"}`:                                     codes.VMEnded, // the text implies the code
		`{"error": "guest port 80: ` + (&tcpip.ErrConnectionRefused{}).String() + `"}`: codes.PortClosed,
	} {
		var reply Reply
		must(t, json.Unmarshal([]byte(line), &reply))
		if codes.Of(reply.Err()) != want {
			t.Errorf("%s has the code %q, want %q", line, codes.Of(reply.Err()), want)
		}
	}
}

// The socket has mode 0600, and no path length limit.
func TestShimSocketInADeepFolder(t *testing.T) {
	dir := filepath.Join(t.TempDir(), strings.Repeat("deep/", 40))
	must(t, os.MkdirAll(dir, 0o700))
	l, err := ListenIn(dir, Socket)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	info, err := os.Stat(filepath.Join(dir, Socket))
	if err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("socket: %v, %v", info, err)
	}
	go func() {
		c, err := l.Accept()
		if err != nil {
			return
		}
		defer c.Close()
		lc := NewConn(c)
		var req Request
		if err := lc.ReadLine(&req); err == nil {
			_ = lc.WriteLine(Reply{Error: "op " + req.Op})
		}
	}()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	if _, err := Open(ctx, dir, Request{Op: OpDial}); err == nil || !strings.Contains(err.Error(), "op dial") {
		t.Errorf("got %v", err)
	}
}
