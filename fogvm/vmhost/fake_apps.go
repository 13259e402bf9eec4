package vmhost

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/codes"
)

func (v *fakeVM) runCommand(req guestwire.ExecRequest, c net.Conn) {
	if req.OfferStdin && guestwire.WriteFrame(c, guestwire.FrameTaken, make([]byte, 4)) != nil { // invites the offer, as an agent does
		return
	}
	switch {
	case slices.Equal(req.Argv, []string{FakeMemoryCommand}):
		memory, err := v.runningMemory()
		sendFakeOutput(c, []byte(memory), err)
	case len(req.Argv) == 2 && req.Argv[0] == FakeSecretCommand:
		value, err := v.secretValue(req.Argv[1])
		sendFakeOutput(c, value, err)
	case slices.Equal(req.Argv, []string{guestwire.WrittenName}):
		sendFakeOutput(c, []byte(v.currentWritten()), nil)
	case slices.Equal(req.Argv, []string{guestwire.FindConflictsName}):
		paths, err := v.findConflicts(c)
		sendFakeOutput(c, paths, err)
	case v.f.Changes != nil && slices.Equal(req.Argv, guestwire.ReadChangesCommand(true)):
		archive, err := v.f.Changes()
		sendFakeOutput(c, archive, err)
	case len(req.Argv) > 0 && req.Argv[0] == FakeDiskCommand:
		output, err := v.runDiskCommand(req.Argv[1:])
		sendFakeOutput(c, output, err)
	case v.jobs.Serve(context.Background(), req, c, startFakeJob):
	default:
		v.serveExec(req, c)
	}
}

// findConflicts reads the files of a pack from a command's input, and lists those that are among Fake.DataFiles.
func (v *fakeVM) findConflicts(c net.Conn) (paths []byte, err error) {
	if len(v.f.DataFiles) == 0 || v.currentWritten() != codes.WrittenData {
		return nil, nil
	}
	var files bytes.Buffer // they must fit in guestwire.StdinWindow
	for kind := guestwire.FrameStdin; kind != guestwire.FrameEOF; {
		var payload []byte
		if kind, payload, err = guestwire.ReadFrame(c); err != nil {
			return nil, err
		}
		files.Write(payload)
	}
	err = guestwire.ReadPackFiles(&files, func(f guestwire.PackFile) error {
		if slices.Contains(v.f.DataFiles, f.Path) {
			paths = fmt.Appendf(paths, "%q\n", f.Path)
		}
		return nil
	})
	return paths, err
}

// FakeRunOf returns how an entrypoint behaves without a Script. As with jobs, only the program false fails,
// after it has printed its arguments.
func FakeRunOf(argv []string) FakeRun {
	if len(argv) == 0 || argv[0] != "false" {
		return FakeRun{}
	}
	const reason = "the app exited with code 1"
	return FakeRun{Output: strings.Join(argv[1:], "\n") + "\n", Unhealthy: reason, DieAfter: 100 * time.Millisecond, DieReason: reason}
}

// startFakeJob "runs" a job by printing its arguments. Only the program false fails.
func startFakeJob(call guestwire.JobCall, out io.Writer, end func(guestwire.JobAnswer)) bool {
	fmt.Fprintln(out, strings.Join(call.Argv, "\n"))
	result := guestwire.JobAnswer{State: guestwire.JobExited}
	if call.Argv[0] == "false" {
		result.Exit = 1
	}
	end(result)
	return true
}

func (v *fakeVM) servePort(port int, c net.Conn) {
	if v.f.Serve != nil {
		v.f.Serve(v.vm.ID, port, c)
	} else {
		v.serveTCP(c)
	}
}

// serveExec "runs" any command by printing its arguments.
func (v *fakeVM) serveExec(req guestwire.ExecRequest, c net.Conn) {
	for _, arg := range req.Argv {
		if err := guestwire.WriteFrame(c, guestwire.FrameStdout, []byte(arg+"\n")); err != nil {
			return
		}
	}
	// The client may be gone.
	_ = guestwire.WriteFrame(c, guestwire.FrameExit, make([]byte, 4))
}

func (v *fakeVM) serveTCP(c net.Conn) {
	r := bufio.NewReader(c)
	start, err := r.Peek(4)
	if err != nil {
		return
	}
	if !bytes.Equal(start, []byte("GET ")) && !bytes.Equal(start, []byte("HEAD")) && !bytes.Equal(start, []byte("POST")) {
		_, _ = io.Copy(c, r) // ends with the client
		return
	}
	request, err := r.ReadString('\n')
	for line := request; err == nil && line != "\r\n" && line != "\n"; {
		line, err = r.ReadString('\n')
	}
	status, body := "200 OK", "hello from "+v.vm.ID+"\n"
	var method string
	var row uint16
	if _, err := fmt.Sscanf(request, "%s /rows/%d ", &method, &row); err == nil {
		if body, err = v.useRows(method, int(row)); err != nil {
			status, body = "500 Internal Server Error", err.Error()
		}
	}
	fmt.Fprintf(c, "HTTP/1.1 %s\r\nContent-Type: text/plain\r\nContent-Length: %d\r\nConnection: close\r\n\r\n%s", status, len(body), body)
}

// useRows is the app of a scenario's site. POST stores a row on the volume. GET tells which rows below that one exist.
func (v *fakeVM) useRows(method string, row int) (string, error) {
	const rowSize = 1024
	if method == "POST" {
		return "", v.useDisk("volumes", int64(row*rowSize), []byte{1}, true)
	}
	stored, digits := make([]byte, 1), make([]byte, row)
	for i := range digits {
		if err := v.useDisk("volumes", int64(i*rowSize), stored, false); err != nil {
			return "", err
		}
		digits[i] = '0' + stored[0]
	}
	return string(digits), nil
}
