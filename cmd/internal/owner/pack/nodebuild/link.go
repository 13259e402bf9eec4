package nodebuild

import (
	"bufio"
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"encoding/gob"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/klauspost/compress/zstd"

	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/fogvm/build"
	"github.com/formthefog/formation/internal/bounded"
)

// KindTransfer marks the events about files on their way to or from a builder.
const KindTransfer progress.Kind = "builder"

// A Machine is a Linux system on which a builder may run as root.
type Machine struct {
	// Dir is its folder for the cache. No other builder uses it at the same time.
	Dir string
	// ThrowAway says that the system is a VM on a Debian base. The builder may then install the tools that
	// it lacks, and look for the base's image on the VM's disks.
	ThrowAway bool
	// Run runs one command to its end, or until ctx ends. It is called once.
	Run func(ctx context.Context, argv []string, stdin io.Reader, stdout, stderr io.Writer) error
	// Release is called last.
	Release func()
}

// startScript runs the program with the SHA-256 $2 from the cache $1, and asks for it if it is missing.
// gzip's checksum notices a transfer that broke off.
const startScript = `set -e
program="$1/programs/$2"
if [ ! -x "$program" ]; then
	mkdir -p "$1/programs"
	find "$1/programs" -type f -mtime +7 -delete
	echo '` + wantsProgram + `'
	read -r size
	head -c "$size" | gzip -d >"$program.new"
	chmod 755 "$program.new"
	sync "$program.new"
	mv "$program.new" "$program"
fi
touch "$program"
exec "$program" ` + serveWord + ` "$1" "$3"`

// A link is the stream to a running builder. After an error it can only be closed.
type link struct {
	in     *bufio.Reader
	out    *zstd.Encoder
	stdin  *io.PipeWriter
	cancel func()
	ended  chan struct{}
}

// startBuilder runs program, a file on this machine, on m.
func startBuilder(ctx context.Context, m *Machine, program string) (_ *link, err error) {
	id, err := hashFile(io.Discard, program, maxImage)
	if err != nil {
		return nil, fmt.Errorf("read the builder's program: %w", err)
	}
	stdin, toBuilder := io.Pipe()
	fromBuilder, stdout := io.Pipe()
	runCtx, cancel := context.WithCancel(ctx)
	l := &link{in: bufio.NewReader(fromBuilder), stdin: toBuilder, ended: make(chan struct{})}
	l.cancel = func() { cancel(); fromBuilder.Close() }
	go func() {
		defer close(l.ended)
		said := bounded.Tail{Max: 2048}
		argv := []string{"/bin/sh", "-c", startScript, "builder", m.Dir, fmt.Sprintf("%x", []byte(id.SHA256)), fmt.Sprint(m.ThrowAway)}
		err := cmp.Or(m.Run(runCtx, argv, stdin, stdout, &said), io.ErrUnexpectedEOF)
		// Not wrapped: nobody may take it for the end of a file.
		err = errors.New(strings.TrimSpace(fmt.Sprintf("the builder has stopped: %v\n%s", err, dropControls(said.String()))))
		stdout.CloseWithError(err)
		stdin.CloseWithError(err)
	}()
	defer func() {
		if err != nil {
			l.close()
		}
	}()
	line, err := l.readLine()
	if err == nil && line == wantsProgram {
		if err = sendProgram(ctx, toBuilder, program); err == nil {
			line, err = l.readLine()
		}
	}
	if err != nil {
		return nil, err
	} else if line != greeting {
		return nil, fmt.Errorf("%w, so its program is of another release than this form: it says %.80q", errProtocol, line)
	}
	l.out, err = zstd.NewWriter(toBuilder, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderConcurrency(1))
	return l, err
}

func (l *link) readLine() (string, error) {
	line, err := l.in.ReadSlice('\n')
	return strings.TrimSuffix(string(line), "\n"), err
}

func sendProgram(ctx context.Context, w io.Writer, program string) error {
	const title = "sending the builder's program, once for each release"
	step := progress.Start(ctx, KindTransfer, title)
	defer step.Done()
	step.State(title)
	var zipped bytes.Buffer
	z, err := gzip.NewWriterLevel(&zipped, gzip.BestSpeed)
	if err == nil {
		_, err = hashFile(z, program, maxImage)
	}
	if err = errors.Join(err, z.Close()); err != nil {
		return err
	}
	total := int64(zipped.Len())
	_, err = fmt.Fprintln(w, total)
	for err == nil && zipped.Len() > 0 {
		_, err = w.Write(zipped.Next(maxData))
		step.Progress(total-int64(zipped.Len()), total)
	}
	return err
}

func (l *link) close() {
	l.stdin.Close()
	l.cancel()
	<-l.ended
}

func (l *link) sendRequest(r *request) error {
	var body bytes.Buffer
	if err := gob.NewEncoder(&body).Encode(r); err != nil {
		return err
	}
	if err := writeFrame(l.out, frameRequest, body.Bytes()); err != nil {
		return err
	}
	return l.out.Flush()
}

// readReply returns the next reply that is neither a note nor about a step, and reports the others.
func readReply(ctx context.Context, in *bufio.Reader, reporter build.Reporter) (r reply, err error) {
	for {
		kind, payload, err := readFrame(in, maxReply)
		switch r = (reply{}); {
		case err != nil:
			return r, err
		case kind == frameOutput && reporter != nil:
			reporter.Output(payload)
		case kind != frameReply || json.Unmarshal(payload, &r) != nil || r.Step != nil && reporter == nil:
			return r, errProtocol
		case r.Failure != nil:
			return r, r.Failure
		case r.Note != "":
			progress.Note(ctx, KindTransfer, "%.200s", dropControls(r.Note))
		case r.Step == nil:
			return r, nil
		case r.Done == nil:
			r.Step.Text = dropControls(r.Step.Text)
			reporter.StepStarted(*r.Step)
		default:
			reporter.StepDone(*r.Step, *r.Done)
		}
	}
}

// A source opens the content of a blob. Its name is for messages.
type source struct {
	name string
	open func() (*os.File, error)
}

// runJob sends a request with the blobs that the builder lacks. sources is parallel to r.Blobs.
func (l *link) runJob(ctx context.Context, r *request, sources []source, reporter build.Reporter) (*outcome, error) {
	if err := l.sendRequest(r); err != nil {
		return nil, err
	}
	answer, err := readReply(ctx, l.in, reporter)
	if err != nil {
		return nil, err
	} else if answer.Want == nil {
		return nil, errProtocol
	}
	if err := l.sendBlobs(ctx, *answer.Want, r.Blobs, sources); err != nil {
		return nil, err
	}
	if answer, err = readReply(ctx, l.in, reporter); err == nil && answer.Outcome == nil {
		err = errProtocol
	}
	return answer.Outcome, err
}

func (l *link) sendBlobs(ctx context.Context, want []int, blobs []blob, sources []source) error {
	var done, total int64
	for i, at := range want {
		if at < 0 || at >= len(blobs) || i > 0 && at <= want[i-1] {
			return errProtocol
		}
		total += blobs[at].Size
	}
	if len(want) == 0 {
		return nil
	}
	step := progress.Start(ctx, KindTransfer, "sending files to the builder")
	defer step.Done()
	for _, at := range want {
		f, err := sources[at].open()
		if err != nil {
			return err
		}
		// The builder notices a file that has changed meanwhile.
		err = sendBlob(l.out, io.LimitReader(f, blobs[at].Size), func(n int) { done += int64(n); step.Progress(done, total) })
		if err = errors.Join(err, f.Close()); err != nil {
			return fmt.Errorf("send %s: %w", sources[at].name, err)
		}
	}
	return l.out.Flush()
}

// fetchBlob writes a blob of the builder to w.
func (l *link) fetchBlob(ctx context.Context, w io.Writer, b blob) error {
	if b.Size <= 0 || b.Size > maxImage {
		return fmt.Errorf("%w: an image of %d bytes", errProtocol, b.Size)
	}
	if err := l.sendRequest(&request{Get: &b}); err != nil {
		return err
	}
	step, done := progress.Start(ctx, KindTransfer, "fetching a layer from the builder"), int64(0)
	defer step.Done()
	err := receiveBlob(w, b, func() (byte, []byte, error) {
		kind, data, err := readFrame(l.in, maxReply)
		done += int64(len(data))
		step.Progress(done, b.Size)
		return kind, data, err
	})
	if err != nil {
		return fmt.Errorf("fetch a layer from the builder: %w", err)
	}
	return nil
}
