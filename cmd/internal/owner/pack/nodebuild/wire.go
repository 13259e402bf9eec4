package nodebuild

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/formthefog/formation/fogvm/build"
	"github.com/formthefog/formation/fogvm/build/lockfile"
	"github.com/formthefog/formation/store/formfile"
	"github.com/formthefog/formation/store/rootnode"
)

// The stream starts with lines from the builder: wantsProgram if its start script lacks the program, and
// then greeting. Frames follow: a kind, a length (uint32 BE) and a payload. Those to the builder are
// compressed with zstd as one stream. An exchange is:
//
//	form     frameRequest (gob, which keeps the fields that JSON omits)
//	builder  frameReply with Want
//	form     each wanted blob, as frameData until an empty one
//	builder  any frameOutput, and frameReply with a step or a note; then frameReply with Outcome or Failure
//
// A request with Get is answered by that blob alone. Replies are JSON, which is safe for hostile input.
const (
	wantsProgram = "formation builder: send the program"
	greeting     = "formation builder: protocol 1"
)

const (
	frameRequest = 'Q'
	frameReply   = 'R'
	frameData    = 'D'
	frameOutput  = 'O'
)

// Limits of the stream, in bytes.
const (
	maxData    = 256 << 10
	maxReply   = 16 << 20
	maxRequest = 512 << 20
	maxImage   = 64 << 30
)

// A blob is a file that both ends name by its content.
type blob struct {
	SHA256 rootnode.Digest
	Size   int64
}

func blobOf(e rootnode.Entry) blob { return blob{e.SHA256, e.Size} }

// A request has one of Formfile, Image, Squash and Get.
type request struct {
	Formfile *formfileJob
	Image    *imageJob
	Squash   *squashJob
	Get      *blob

	Files   []build.SelectedFile
	Secrets map[string][]byte `json:"-"` // as in a local build, their values do not outdate a result
	NoCache bool
	// Rebuild gives no step a network, and uses an empty cache.
	Rebuild bool
	Blobs   []blob `json:"-"` // all that the job reads
}

type formfileJob struct {
	File      *formfile.File
	Path      string // as build.Options.Formfile
	ZeroModes []int  // the steps with --chmod=0, whose pointer gob drops
	BaseID    string
	Rootfs    rootnode.Entry // of the base
	Image     []rootnode.Entry
	Lock      *lockfile.Lock `json:"-"`
	Packages  []keptPackages `json:"-"`
}

type keptPackages struct {
	Install rootnode.Digest
	Image   rootnode.Entry
}

type imageJob struct {
	Plan       flatPlan
	Dockerfile string
	IgnoredBy  string
}

type squashJob struct {
	Tar    blob
	Latest int64
}

type reply struct {
	Want    *[]int             `json:"want,omitempty"` // indexes of request.Blobs
	Step    *build.StepInfo    `json:"step,omitempty"`
	Done    *build.StepOutcome `json:"done,omitempty"` // of Step; nil if it starts
	Note    string             `json:"note,omitempty"` // what the job waits for
	Outcome *outcome           `json:"outcome,omitempty"`
	Failure *failure           `json:"failure,omitempty"`
}

// An outcome names the images that a job has made by SHA256 and Size. Their Root means nothing.
type outcome struct {
	Built    build.Built
	Packages []keptPackages
}

// check bounds an outcome, and makes its texts fit for a terminal.
func (o *outcome) check() error {
	b := &o.Built
	if len(b.Layers) > rootnode.MaxLayers {
		return fmt.Errorf("%w: %d layers", errProtocol, len(b.Layers))
	}
	for _, e := range b.Layers {
		if len(e.SHA256) != sha256.Size || len(e.Files) != sha256.Size && len(e.Files) != 0 {
			return fmt.Errorf("%w: a layer without a SHA-256", errProtocol)
		}
	}
	var installs []lockfile.Install
	if b.Lock != nil {
		// The lock becomes a file in the user's folder, so it must be one that form can read.
		lock, err := lockfile.Parse("its lock", b.Lock.Format())
		if err != nil && len(b.Lock.Installs) > 0 {
			return fmt.Errorf("%w: %w", errProtocol, err)
		} else if err == nil {
			b.Lock, installs = lock, lock.Installs
		}
	}
	for _, p := range o.Packages {
		if !slices.ContainsFunc(installs, func(in lockfile.Install) bool { return bytes.Equal(in.Digest(), p.Install) }) || len(p.Image.SHA256) != sha256.Size {
			return fmt.Errorf("%w: packages that no INSTALL has taken", errProtocol)
		}
	}
	for _, texts := range [][]string{b.Warnings, b.LayerSteps} {
		for i := range texts {
			texts[i] = dropControls(texts[i])
		}
	}
	return nil
}

var errProtocol = errors.New("the builder does not follow the protocol")

func writeFrame(w io.Writer, kind byte, payload []byte) error {
	if _, err := w.Write(binary.BigEndian.AppendUint32([]byte{kind}, uint32(len(payload)))); err != nil {
		return err
	}
	_, err := w.Write(payload)
	return err
}

// readFrame returns io.EOF only between frames. limit applies to requests and replies.
func readFrame(r *bufio.Reader, limit uint32) (kind byte, payload []byte, err error) {
	var head [5]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return 0, nil, err
	}
	if head[0] == frameData || head[0] == frameOutput {
		limit = maxData
	}
	size := binary.BigEndian.Uint32(head[1:])
	if size > limit {
		return 0, nil, fmt.Errorf("%w: a frame of %d bytes", errProtocol, size)
	}
	payload = make([]byte, size)
	if _, err = io.ReadFull(r, payload); errors.Is(err, io.EOF) {
		err = io.ErrUnexpectedEOF
	}
	return head[0], payload, err
}

// sendBlob sends r as frames, and calls sent with the size of each.
func sendBlob(w io.Writer, r io.Reader, sent func(n int)) error {
	buf := make([]byte, 32<<10)
	for {
		n, err := io.ReadFull(r, buf)
		if err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) {
			return err
		}
		if err := writeFrame(w, frameData, buf[:n]); err != nil || n == 0 {
			return err
		}
		sent(n)
	}
}
