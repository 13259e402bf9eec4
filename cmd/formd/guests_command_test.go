package main

import (
	"bytes"
	"path/filepath"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
)

// formd guests stop works only on a stopped node, and fails for a wrong folder.
func TestGuestsStop(t *testing.T) {
	t.Parallel()
	p := newProc(t).start()
	data := filepath.Join(p.dir, "data")
	stop := func(dir string) (int, string) {
		var out, talk bytes.Buffer
		code := Main([]string{"guests", "stop", "--data", dir}, &out, &talk)
		return code, out.String() + talk.String()
	}
	if code, said := stop(data); code != api.ExitFailed || !strings.Contains(said, "formd is running with "+data) || !strings.Contains(said, "systemctl stop formd") {
		t.Errorf("while formd runs: exit %d, %s", code, said)
	}
	p.kill()
	if code, said := stop(data); code != api.ExitOK || said != "" {
		t.Errorf("without machines: exit %d, %s", code, said)
	}
	if code, said := stop(filepath.Join(p.dir, "nothing")); code != api.ExitNotFound {
		t.Errorf("without a folder: exit %d, %s", code, said)
	}
}
