// Package squashfs writes the layers of packs with mksquashfs, and lists their entries.
//
// One tar stream gives the same bytes each time. Not guaranteed: the same bytes from another
// version of libzstd, or for files that are dated in the future. A layer therefore also
// carries the digest of its tar stream.
package squashfs

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"unicode"

	"github.com/formthefog/formation/internal/bounded"
)

// ErrNoTool means that mksquashfs cannot be started.
var ErrNoTool = errors.New("cannot start mksquashfs (install the package squashfs-tools, 4.5 or later)")

// newCommand sets every option whose default could depend on the tool's version or the host. It
// does not use sqfstar, because version 4.5.1 of that has no -Xcompression-level.
func newCommand(image *os.File, latest int64) *exec.Cmd {
	cmd := exec.Command("mksquashfs", "-", "/dev/fd/3", "-noappend",
		"-tar", "-comp", "zstd", "-Xcompression-level", "9", "-b", "131072",
		"-no-fragments", // so that chunks of unchanged files stay the same
		"-no-exports",   // the NFS export table, which 4.6 writes by default and 4.5 does not
		"-reproducible", "-root-mode", "755",
		"-exit-on-error", "-quiet", "-no-progress")
	cmd.ExtraFiles = []*os.File{image}
	if _, err := os.Stat(image.Name()); err == nil { // a sandbox may lack /dev/fd
		cmd.Args[2] = image.Name()
	}
	// Version 4.5.1 ignores -root-time for a tar stream.
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "SOURCE_DATE_EPOCH=" + strconv.FormatInt(latest, 10)}
	return cmd
}

// A Writer does what Write does, for example on another machine. nil means Write itself.
type Writer func(ctx context.Context, image *os.File, latest int64, write func(io.Writer) error) error

// Write calls w, or the function Write if w is nil.
func (w Writer) Write(ctx context.Context, image *os.File, latest int64, write func(io.Writer) error) error {
	if w == nil {
		return Write(image, latest, write)
	}
	return w(ctx, image, latest, write)
}

// Write fills image, which may be unnamed, from the tar stream that write produces. The root folder
// and all files newer than latest (Unix seconds) get that time.
func Write(image *os.File, latest int64, write func(io.Writer) error) error {
	runtime.LockOSThread() // the tool is killed when the thread that started it ends
	defer runtime.UnlockOSThread()
	r, w, err := os.Pipe()
	if err != nil {
		return err
	}
	defer r.Close()
	defer w.Close()
	out := bounded.Tail{Max: 4096}
	var cmd *exec.Cmd
	for _, attr := range listProcessAttrs() {
		cmd = newCommand(image, latest)
		cmd.Stdin, cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = r, &out, &out, attr
		if err = cmd.Start(); err == nil {
			break
		}
	}
	if err != nil {
		return fmt.Errorf("%w: %w", ErrNoTool, err)
	}
	ended := make(chan error, 1)
	go func() {
		err := cmd.Wait()
		if err == nil { // the tool stops at the first of the two zero blocks that end a tar stream
			_, err = io.Copy(onlyZeros{}, r)
		}
		ended <- errors.Join(err, r.Close())
	}()
	writeErr := write(w)
	// Report the cause: an aborted stream makes the tool fail, and a dead tool breaks the stream.
	brokeOff := writeErr != nil && !errors.Is(writeErr, syscall.EPIPE)
	if brokeOff {
		_ = cmd.Process.Kill() // fails only if the tool has ended
	}
	w.Close()
	if toolErr := <-ended; toolErr != nil && !brokeOff {
		text := strings.TrimSpace(out.String())
		return fmt.Errorf("mksquashfs: %w: %s", toolErr, text[strings.LastIndexByte(text, '\n')+1:])
	}
	return writeErr
}

// KeepLinkTarget prepares a header for mksquashfs, and returns it. Version 4.5.1 strips a
// leading "/" or "../" from a link target in a PAX record. So a symbolic link that would need
// such a record gets the GNU format, and loses its extended attributes.
func KeepLinkTarget(h *tar.Header) *tar.Header {
	const plainLength = 100
	needsRecord := len(h.Linkname) > plainLength || strings.ContainsFunc(h.Linkname, func(r rune) bool { return r > unicode.MaxASCII })
	if h.Typeflag == tar.TypeSymlink && needsRecord {
		h.Format, h.PAXRecords = tar.FormatGNU, nil
	}
	return h
}

// onlyZeros discards the padding of a tar stream, and refuses anything else.
type onlyZeros struct{}

func (onlyZeros) Write(p []byte) (int, error) {
	if bytes.Count(p, []byte{0}) != len(p) {
		return 0, errors.New("it ended before the last file")
	}
	return len(p), nil
}
