package filecall

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/formthefog/formation/internal/codes"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestCallsCarryFilesAndErrorsAndDoNotWaitForEachOther(t *testing.T) {
	dir := t.TempDir()
	must(t, os.WriteFile(filepath.Join(dir, "file"), []byte("content"), 0o600))
	server, file, err := Pair()
	must(t, err)
	waits := make(chan struct{})
	go Serve(server, func(name string) (string, []*os.File, error) {
		switch name {
		case "wait":
			close(waits)
			<-t.Context().Done()
		case "long":
			return strings.Repeat("x", maxMessageBytes), nil, nil
		}
		f, err := os.Open(filepath.Join(dir, name))
		if err != nil {
			return "", nil, codes.BootFailed.Wrap(err)
		}
		return "opened", []*os.File{f}, nil
	})
	call, err := Dial[string, string](file)
	must(t, err)
	waited := make(chan error)
	go func() {
		_, _, err := call("wait")
		waited <- err
	}()
	<-waits

	reply, files, err := call("file")
	must(t, err)
	defer CloseFiles(files)
	if content, err := io.ReadAll(files[0]); reply != "opened" || string(content) != "content" {
		t.Errorf("got %q and a file with %q: %v", reply, content, err)
	}
	if _, _, err := call("missing"); !errors.Is(err, fs.ErrNotExist) || codes.Of(err) != codes.BootFailed || !strings.Contains(err.Error(), "missing") {
		t.Errorf("a missing file gives %v with the code %s", err, codes.Of(err))
	}
	for _, tooLong := range []string{"long", strings.Repeat("x", maxMessageBytes)} {
		if _, _, err := call(tooLong); err == nil || !strings.Contains(err.Error(), "the limits are") {
			t.Errorf("a message that is too long gives %v", err)
		}
	}
	must(t, server.Close())
	if err := <-waited; !errors.Is(err, ErrEnded) {
		t.Errorf("a call that outlives the server gives %v", err)
	}
	if _, _, err := call("file"); !errors.Is(err, ErrEnded) {
		t.Errorf("a later call gives %v", err)
	}
}

func TestServerEndsAtAMalformedRequest(t *testing.T) {
	for _, request := range []string{"{", `{"body":1}`, `{"body":"` + strings.Repeat("x", maxMessageBytes) + `"}`} {
		server, client, err := Pair()
		must(t, err)
		_, err = client.WriteString(request)
		must(t, errors.Join(err, client.Close()))
		if Serve(server, func(string) (string, []*os.File, error) { panic("the handler was called") }) == nil {
			t.Errorf("the server accepted %.20s", request)
		}
	}
}
