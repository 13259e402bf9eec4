package sandboxfiles

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"strings"
	"syscall"
	"testing"
	"testing/iotest"

	"github.com/formthefog/formation/fogvm/guest/login"
	"github.com/formthefog/formation/fogvm/guestwire/sandboxwire"
)

func newFiles(t *testing.T) Files {
	t.Chdir(t.TempDir())
	dir, err := os.Getwd()
	if err = cmp.Or(err, os.WriteFile("script", []byte("old"), 0o700), os.Symlink("script", "link"), syscall.Mkfifo("fifo", 0o600)); err != nil {
		t.Fatal(err)
	}
	return Files{Dir: dir, As: login.Account{UID: os.Getuid(), GID: os.Getgid(), Home: dir}}
}

func TestWriteFollowsALinkAndKeepsTheMode(t *testing.T) {
	if err := newFiles(t).Serve(sandboxwire.Call{Op: sandboxwire.Write, Path: "~/link"}, strings.NewReader("new"), io.Discard); err != nil {
		t.Fatal(err)
	}
	content, _ := os.ReadFile("script")
	if info, err := os.Stat("script"); err != nil || info.Mode() != 0o700 || string(content) != "new" {
		t.Errorf("the file has %q: %v, %v", content, info, err)
	}
}

func TestFailedCallsChangeNothing(t *testing.T) {
	f := newFiles(t)
	for want, call := range map[string]sandboxwire.Call{
		"unexpected EOF":             {Op: sandboxwire.Write, Path: "script"},
		"fifo exists":                {Op: sandboxwire.Write, Path: "fifo"},
		"fifo is not a regular file": {Op: sandboxwire.Read, Path: "fifo"},
		"the path is empty":          {Op: sandboxwire.Remove},
		"is not a folder":            {Op: sandboxwire.MakeDir, Path: "script"},
		"no such file":               {Op: sandboxwire.Move, Path: "absent", Target: "new/file"},
	} {
		err := f.Serve(call, io.MultiReader(strings.NewReader("half"), iotest.ErrReader(io.ErrUnexpectedEOF)), io.Discard)
		content, _ := os.ReadFile("script")
		if left, _ := os.ReadDir("."); !strings.Contains(fmt.Sprint(err), want) || len(left) != 3 || string(content) != "old" {
			t.Errorf("%+v gives %v, and leaves %v with %q", call, err, left, content)
		}
	}
}
