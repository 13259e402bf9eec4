package nodebuild

import (
	"bufio"
	"bytes"
	"context"
	"encoding/gob"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	"github.com/ipfs/go-cid"
	"github.com/klauspost/compress/zstd"

	"github.com/formthefog/formation/fogvm/build"
	"github.com/formthefog/formation/fogvm/build/squashfs"
	"github.com/formthefog/formation/store/rootnode"
)

// serveWord is the first argument of a builder.
const serveWord = "--be-builder"

// Main serves standard input and never returns, if this process was started as a builder. The program
// must have called build.SandboxMain before.
func Main() {
	if len(os.Args) != 4 || os.Args[1] != serveWord {
		return
	}
	if err := serve(os.Args[2], os.Args[3] == "true", os.Stdin, os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(0)
}

type frame struct {
	kind    byte
	payload []byte
}

// A server is the builder's end of the stream. It trusts form, which has sent its program.
type server struct {
	cache     cache
	throwAway bool
	in        <-chan frame
	out       *bufio.Writer // keeps its first error, which the next flush returns
}

func serve(dir string, throwAway bool, stdin io.Reader, stdout io.Writer) error {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	frames := make(chan frame)
	s := &server{cache: cache{dir}, throwAway: throwAway, in: frames, out: bufio.NewWriterSize(stdout, 64<<10)}
	if err := s.cache.prepare(ctx); err != nil {
		return err
	}
	if _, err := fmt.Fprintln(stdout, greeting); err != nil {
		return err
	}
	plain, err := zstd.NewReader(stdin, zstd.WithDecoderConcurrency(1))
	if err != nil {
		return err
	}
	go func() { // also reads during a job, so that the end of the input stops the job
		defer cancel()
		defer close(frames)
		for in := bufio.NewReader(plain); ; {
			kind, payload, err := readFrame(in, maxRequest)
			if err != nil {
				return
			}
			frames <- frame{kind, payload}
		}
	}()
	for f := range frames {
		var r request
		if err := gob.NewDecoder(bytes.NewReader(f.payload)).Decode(&r); err != nil {
			return fmt.Errorf("read a request: %w", err)
		}
		if err := s.answer(ctx, &r); err != nil {
			return err
		}
	}
	return nil
}

func (s *server) nextFrame() (byte, []byte, error) {
	f, ok := <-s.in
	if !ok {
		return 0, nil, io.ErrUnexpectedEOF
	}
	return f.kind, f.payload, nil
}

func (s *server) send(r reply) error {
	text, err := json.Marshal(r)
	if err == nil {
		err = writeFrame(s.out, frameReply, text)
	}
	return errors.Join(err, s.out.Flush())
}

// The methods of build.Reporter drop their errors, because s.out returns them again after the job.

func (s *server) StepStarted(step build.StepInfo) { _ = s.send(reply{Step: &step}) }

func (s *server) StepDone(step build.StepInfo, done build.StepOutcome) {
	_ = s.send(reply{Step: &step, Done: &done})
}

func (s *server) Output(p []byte) {
	for part := range slices.Chunk(p, maxData) {
		_ = errors.Join(writeFrame(s.out, frameOutput, part), s.out.Flush())
	}
}

// answer returns an error only if the stream cannot go on.
func (s *server) answer(ctx context.Context, r *request) error {
	if r.Get != nil {
		f, err := os.Open(s.cache.blobPath(r.Get.SHA256))
		if err != nil {
			return err
		}
		return errors.Join(sendBlob(s.out, f, func(int) {}), f.Close(), s.out.Flush())
	}
	if err := s.receiveBlobs(r); err != nil {
		return err
	}
	out, err := s.runJob(ctx, r)
	if err != nil {
		return s.send(reply{Failure: failureOf(err)})
	}
	return s.send(reply{Outcome: out})
}

func (s *server) receiveBlobs(r *request) error {
	if f := r.Formfile; s.throwAway && f != nil && f.File.Image == "" && !s.cache.has(blobOf(f.Rootfs)) {
		s.cache.copyFromDisks(blobOf(f.Rootfs))
	}
	want := []int{}
	for i, b := range r.Blobs {
		if !s.cache.has(b) {
			want = append(want, i)
		}
	}
	if err := s.send(reply{Want: &want}); err != nil {
		return err
	}
	for _, at := range want {
		b := r.Blobs[at]
		err := s.cache.write(b, func(w io.Writer) error { return receiveBlob(w, b, s.nextFrame) })
		if i := slices.IndexFunc(r.Files, func(f build.SelectedFile) bool {
			return errors.Is(err, errMismatch) && slices.Equal(f.SHA256, b.SHA256)
		}); i >= 0 {
			return fmt.Errorf("%s has changed while it was sent; build again", r.Files[i].Path)
		} else if err != nil {
			return fmt.Errorf("receive a file: %w", err)
		}
	}
	return nil
}

func (s *server) runJob(ctx context.Context, r *request) (_ *outcome, err error) {
	if err := s.installTools(ctx, r); err != nil {
		return nil, err
	}
	work, err := os.MkdirTemp(s.cache.workDir(), "")
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, build.RemoveCache(context.WithoutCancel(ctx), work)) }()
	if r.Squash != nil {
		return s.squash(ctx, r.Squash, filepath.Join(work, "layer"))
	}
	dir, steps := filepath.Join(work, "context"), s.cache.stepsDir()
	if r.Rebuild {
		steps = filepath.Join(work, "steps")
	}
	if err := s.cache.writeContext(dir, r.Files); err != nil {
		return nil, err
	}
	_, size, err := s.cache.measure()
	if err != nil {
		return nil, err
	}
	if r.Formfile != nil {
		return s.execute(ctx, r, build.Options{Context: dir, CacheDir: steps, CacheBytes: size / 3, NoCache: r.NoCache, Secrets: r.Secrets, Reporter: s})
	}
	res, err := build.BuildImage(ctx, build.ImageOptions{
		Plan: r.Image.Plan.link(), Dockerfile: r.Image.Dockerfile, IgnoredBy: r.Image.IgnoredBy, Context: dir, Store: jobStore{cache: s.cache},
		CacheDir: steps, CacheBytes: size / 3, NoCache: r.NoCache, Offline: r.Rebuild, Secrets: r.Secrets, Reporter: s,
	})
	if err != nil {
		return nil, err
	}
	return &outcome{Built: build.Built{Layers: res.Layers, Steps: res.Steps, CachedSteps: res.CachedSteps, Warnings: res.Warnings}}, nil
}

func (s *server) execute(ctx context.Context, r *request, o build.Options) (_ *outcome, err error) {
	f, files := r.Formfile, jobStore{s.cache, r.Formfile.Rootfs}
	o.File, o.Formfile, o.Image, o.Lock, o.Store, o.Packages = f.File, f.Path, f.Image, f.Lock, files, files
	if o.Base, err = cid.Decode(f.BaseID); err != nil {
		return nil, err
	}
	if r.Rebuild {
		o.Rebuild = &rootnode.Root{}
	}
	for _, step := range f.ZeroModes {
		f.File.Steps[step].Copy.Chmod = new(uint32)
	}
	for _, p := range f.Packages {
		if err := files.KeepPackages(p.Install, p.Image); err != nil {
			return nil, err
		}
	}
	built, err := build.Execute(ctx, o)
	if err != nil {
		return nil, err
	}
	out := &outcome{Built: *built}
	for i := 0; built.Source != nil && i < len(built.Source.Installs); i++ {
		// A cached step may outlive its packages, as on the user's own machine.
		if e, err := files.KeptPackages(built.Source.Installs[i]); err == nil {
			out.Packages = append(out.Packages, keptPackages{built.Source.Installs[i], e})
		}
	}
	return out, nil
}

func (s *server) squash(ctx context.Context, job *squashJob, name string) (*outcome, error) {
	image, err := os.Create(name)
	if err != nil {
		return nil, err
	}
	tar := s.cache.blobPath(job.Tar.SHA256)
	err = squashfs.Write(image, job.Latest, func(w io.Writer) error { return copyBlob(w, job.Tar, tar) })
	if err = errors.Join(err, image.Close(), os.Remove(tar)); err != nil {
		return nil, err
	}
	e, err := jobStore{cache: s.cache}.AddImage(ctx, name, "layer", "squashfs")
	return &outcome{Built: build.Built{Layers: []rootnode.Entry{e}}}, err
}
