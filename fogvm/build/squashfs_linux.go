package build

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"

	"golang.org/x/sys/unix"
)

// squashfsArgs is the command line that turns a tar stream into a layer. Every
// choice that the tool would otherwise make by itself, or take from this
// machine, is made here and in squashfsEnv, but for the compressed bytes: those
// are libzstd's, and differ between its versions. So a layer also carries the
// digest of its tar stream, which tells whether its files are the same. (sqfstar
// is the same tool, but its 4.5.1 takes no -Xcompression-level.)
func squashfsArgs(image string) []string {
	return []string{
		"-", image, "-tar", "-comp", "zstd", "-Xcompression-level", "9", "-b", "131072",
		"-no-fragments", // so that chunks of unchanged files stay the same
		"-no-exports",   // the NFS export table, which 4.6 writes unasked and 4.5 does not
		"-reproducible", "-root-mode", "755",
		"-exit-on-error", "-quiet", "-no-progress",
	}
}

// squashfsEnv fixes the time of the image and of its root directory, which
// -root-time does not do for a tar stream (4.5.1). Files that are younger get it too.
func squashfsEnv(latest int64) []string {
	return []string{"PATH=" + os.Getenv("PATH"), "SOURCE_DATE_EPOCH=" + strconv.FormatInt(cmp.Or(latest, Epoch), 10)}
}

// squash runs the tool on the tar stream that write makes. It is started by the
// helper, which is root in either kind of sandbox: for a tar stream the tool
// gives the root directory to its own user, whatever -root-uid says (4.5.1).
func squash(image string, latest int64, write func(io.Writer) error) error {
	r, w, err := os.Pipe()
	if err != nil {
		return err
	}
	defer r.Close()
	defer w.Close()
	out := &tail{}
	cmd := exec.Command("mksquashfs", squashfsArgs(image)...)
	cmd.Env = squashfsEnv(latest)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = r, out, out
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("%w: mksquashfs (package squashfs-tools, 4.5 or later): %w", errMachine, err)
	}
	ended := make(chan error, 1)
	go func() {
		err := cmd.Wait()
		if err == nil { // it ends at the first of the two blocks of zeros that end a tar stream
			_, err = io.Copy(onlyZeros{}, r)
		}
		ended <- errors.Join(err, r.Close())
	}()
	writeErr := write(w)
	w.Close()
	toolErr := <-ended
	// A stream that broke off upsets the tool; a tool that died breaks the stream.
	if writeErr != nil && !errors.Is(writeErr, unix.EPIPE) {
		return writeErr
	}
	if toolErr != nil {
		return fmt.Errorf("mksquashfs: %w: %s", toolErr, lastLine([]byte(out.String())))
	}
	return writeErr
}

// onlyZeros discards the padding of a tar stream, and refuses anything else.
type onlyZeros struct{}

func (onlyZeros) Write(p []byte) (int, error) {
	if bytes.Count(p, []byte{0}) != len(p) {
		return 0, errors.New("it ended before the last file")
	}
	return len(p), nil
}
