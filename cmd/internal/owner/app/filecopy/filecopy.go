// Package filecopy copies files and folders between this machine and a guest, by the rules of
// docker cp. The guest's part is a script that needs only the tools of the base, so it works in every
// image.
//
// Both sides receive into a temporary folder, and move the files into place only when all have
// arrived and none would replace a folder by a file, or the reverse. Whatever a guest sends, nothing
// outside the destination is written. The package does not copy devices, pipes, sockets or extended
// attributes, and does not pause the programs that write the files.
package filecopy

import (
	"cmp"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"io"
	"path"
	"strconv"
	"strings"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/bounded"
)

// Kind marks the events of a copy.
const Kind progress.Kind = "copy"

//go:embed send.sh
var sendScript string

//go:embed receive.sh
var receiveScript string

// exitChanged is the exit code of sendScript if a file changed while it was read. The scripts also
// exit with api.ExitUsage and api.ExitNotFound.
const exitChanged = 75

// Guest is the other side of a copy.
type Guest struct {
	Name string // for messages
	// Run runs a command as root, and returns its exit code.
	Run func(ctx context.Context, argv []string, stdio guestwire.ExecIO) (int, error)
}

// Request describes one copy.
type Request struct {
	Local  string // a path on this machine; unused if there is a stream
	Remote string // a path in the guest, relative to its root
	// In and Out, if set, carry a tar archive in place of Local.
	In  io.Reader
	Out io.Writer

	FollowLink bool   // if the source is a symbolic link, copy its target
	KeepOwners bool   // files in the guest keep their numeric owners
	Owner      string // otherwise they belong to this account; "" means root
}

// Result counts the files, folders and links that were copied. It is zero for Request.Out.
type Result struct {
	Files int   `json:"files"`
	Bytes int64 `json:"bytes"`
}

// meter counts a copy's bytes, and shows them.
type meter struct {
	Result
	step *progress.Step
}

func (m *meter) Write(p []byte) (int, error) {
	m.Bytes += int64(len(p))
	m.step.Progress(m.Bytes, 0)
	return len(p), nil
}

// namesContent reports whether a source path stands for the content of a folder, like "src/.".
func namesContent(p string) bool {
	base := path.Base(p)
	return base == "." || base == ".." || base == "/"
}

func (r Request) remotePath() string { return "/" + strings.TrimLeft(r.Remote, "/") }

var errOtherSideEnded = errors.New("the other side of the copy has ended")

// Upload copies from this machine to the guest.
func Upload(ctx context.Context, g Guest, r Request) (Result, error) {
	src, err := openSource(r)
	if err != nil {
		return Result{}, err
	}
	m := &meter{step: progress.Start(ctx, Kind, "copying to "+g.Name)}
	defer m.step.Done()
	in, out := io.Pipe()
	packed := make(chan error, 1)
	go func() {
		err := src.writeArchive(ctx, out, m)
		packed <- err
		out.CloseWithError(err)
	}()
	err = g.runScript(ctx, receiveScript, in, io.Discard, r.remotePath(), src.name, src.kind, strconv.FormatBool(r.KeepOwners), r.Owner)
	in.CloseWithError(errOtherSideEnded)
	if r.In != nil && err != nil && len(packed) == 0 {
		return Result{}, err // a read of the stream may block for ever
	}
	if packErr := <-packed; packErr != nil && !errors.Is(packErr, errOtherSideEnded) {
		err = packErr
	}
	return m.Result, err
}

// Download copies from the guest to this machine.
func Download(ctx context.Context, g Guest, r Request) (_ Result, err error) {
	remote := r.remotePath()
	args := []string{remote, strconv.FormatBool(r.FollowLink), strconv.FormatBool(namesContent(remote))}
	if r.Out != nil {
		return Result{}, g.runScript(ctx, sendScript, nil, r.Out, args...)
	}
	dst, err := openDestination(r.Local, remote)
	if err != nil {
		return Result{}, err
	}
	defer func() { err = errors.Join(err, dst.close()) }()
	m := &meter{step: progress.Start(ctx, Kind, "copying from "+g.Name)}
	defer m.step.Done()
	in, out := io.Pipe()
	sent := make(chan error, 1)
	go func() {
		err := g.runScript(ctx, sendScript, nil, out, args...)
		if err != nil {
			out.CloseWithError(errOtherSideEnded)
		}
		out.Close()
		sent <- err
	}()
	err = dst.receive(ctx, in, m)
	in.CloseWithError(errOtherSideEnded)
	sendErr := <-sent
	if err == nil || errors.Is(err, errOtherSideEnded) {
		err = sendErr
	}
	if err != nil {
		return Result{}, err
	}
	return m.Result, dst.commit()
}

func (g Guest) runScript(ctx context.Context, script string, stdin io.Reader, stdout io.Writer, args ...string) error {
	stderr := bounded.Head{Max: guestwire.MaxReason}
	code, err := g.Run(ctx, append([]string{"/bin/bash", "-c", script, "cp"}, args...), guestwire.ExecIO{Stdin: stdin, Stdout: stdout, Stderr: &stderr})
	text := guestwire.ClipReason(strings.ReplaceAll(strings.TrimSpace(string(stderr.Bytes)), "\n", "; "))
	switch {
	case err != nil:
		return err
	case code == api.ExitOK || code == exitChanged:
		if text != "" {
			progress.Warn(ctx, Kind, "in %s: %s", g.Name, text)
		}
		return nil
	case code != api.ExitUsage && code != api.ExitNotFound:
		text, code = cmp.Or(text, fmt.Sprintf("the copy ended with exit code %d", code)), api.ExitFailed
	}
	return usererr.Errorf(code, "in %s: %s", g.Name, text).Hint("to look at its files: {form exec %s -- ls -l /}", g.Name)
}
