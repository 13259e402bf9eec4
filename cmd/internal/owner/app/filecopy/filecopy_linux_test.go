package filecopy

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/testing/testwait"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// thisMachine runs the guest's scripts here.
var thisMachine = Guest{Name: "web", Run: func(ctx context.Context, argv []string, stdio guestwire.ExecIO) (int, error) {
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = stdio.Stdin, stdio.Stdout, stdio.Stderr
	err := cmd.Run()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.Exited() {
		return exit.ExitCode(), nil
	} else if ok {
		return 0, errOtherSideEnded
	}
	return 0, err
}}

var directions = map[string]func(ctx context.Context, from, to string, follow bool) (Result, error){
	"upload": func(ctx context.Context, from, to string, follow bool) (Result, error) {
		return Upload(ctx, thisMachine, Request{Local: from, Remote: to, FollowLink: follow})
	},
	"download": func(ctx context.Context, from, to string, follow bool) (Result, error) {
		return Download(ctx, thisMachine, Request{Local: to, Remote: from, FollowLink: follow})
	},
}

// makeTree creates words such as "folder/", "file=text" and "link>target".
func makeTree(t testing.TB, words string) string {
	dir := t.TempDir()
	for word := range strings.FieldsSeq(words) {
		if name, text, ok := strings.Cut(word, "="); ok {
			must(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644))
		} else if name, target, ok := strings.Cut(word, ">"); ok {
			must(t, os.Symlink(target, filepath.Join(dir, name)))
		} else {
			must(t, os.Mkdir(filepath.Join(dir, word), 0o755))
		}
	}
	return dir
}

func readTree(t testing.TB, dir string) string {
	var words []string
	must(t, filepath.WalkDir(dir, func(file string, e fs.DirEntry, err error) error {
		name := strings.TrimPrefix(file, dir+"/")
		switch {
		case err != nil || file == dir:
		case e.IsDir():
			words = append(words, name+"/")
		case e.Type().IsRegular():
			var text []byte
			text, err = os.ReadFile(file)
			words = append(words, name+"="+string(text))
		default:
			var target string
			target, err = os.Readlink(file)
			words = append(words, name+">"+target)
		}
		return err
	}))
	return strings.Join(words, " ")
}

func exitCode(err error) int {
	if e, ok := errors.AsType[*usererr.Error](err); ok {
		return e.Code
	}
	return api.ExitCode(err)
}

func TestTheRulesOfDockerHoldBothWays(t *testing.T) {
	src := makeTree(t, `f=1 d/ d/.a=2 d/s/ d/s/b=3 d/z>/nowhere l>f dl>d -x\n*=4`)
	const inN = "n/ n/.a=2 n/s/ n/s/b=3 n/z>/nowhere"
	for _, tt := range []struct {
		from, to, before, after string
		follow                  bool
		code                    int
	}{
		{from: "f", to: "n", after: "n=1"},
		{from: "f", to: "n", before: "n=old", after: "n=1"},
		{from: "f", to: "n", before: "n/", after: "n/ n/f=1"},
		{from: "f", to: "n/", code: api.ExitNotFound},
		{from: "f", to: "n/", before: "n=old", code: api.ExitUsage},
		{from: "f", to: "no/n", code: api.ExitNotFound},
		{from: "f", to: ".", before: "f/", code: api.ExitUsage},
		{from: "f", to: "n", before: "m/ n>m", after: "m/ m/f=1 n>m"},
		{from: "missing", to: "n", code: api.ExitNotFound},
		{from: `-x\n*`, to: ".", after: `-x\n*=4`},
		{from: "d", to: "n", after: inN},
		{from: "d/", to: "n/", after: inN},
		{from: "d/.", to: "n", after: inN},
		{from: "d/.", to: "n", before: "n/", after: inN},
		{from: "d/s", to: "n", before: "n/", after: "n/ n/s/ n/s/b=3"},
		{from: "d/s/", to: "n", before: "n/", after: "n/ n/s/ n/s/b=3"},
		{from: "d", to: "n", before: "n=old", code: api.ExitUsage},
		{from: "d/.", to: "n", before: "n/ n/s/ n/s/b=old n/s/c=mine n/z=old", after: "n/ n/.a=2 n/s/ n/s/b=3 n/s/c=mine n/z>/nowhere"},
		{from: "d/.", to: "n", before: "n/ n/.a=old n/s/ n/s/b/", code: api.ExitUsage},
		{from: "d/.", to: "n", before: "m/ n/ n/s>../m", code: api.ExitUsage},
		{from: "d/s/.", to: "n", before: "m=mine n/ n/b>../m", after: "m=mine n/ n/b=3"},
		{from: "l", to: ".", after: "l>f"},
		{from: "l", to: ".", follow: true, after: "l=1"},
		{from: "dl", to: "n", after: "n>d"},
		{from: "dl/", to: "n", after: inN},
		{from: "dl", to: "n", follow: true, after: inN},
	} {
		for name, run := range directions {
			dst := makeTree(t, tt.before)
			_, err := run(t.Context(), src+"/"+tt.from, dst+"/"+tt.to, tt.follow)
			if tt.code != 0 {
				tt.after = tt.before
			}
			if got := readTree(t, dst); exitCode(err) != tt.code || got != tt.after {
				t.Errorf("%s %+v: got %q, exit %d: %v", name, tt, got, exitCode(err), err)
			}
		}
	}
}

func TestModesAndTimesArrive(t *testing.T) {
	src, then := makeTree(t, "s/ s/run=1"), time.Unix(1e9, 0)
	must(t, errors.Join(os.Link(src+"/s/run", src+"/s/same"), os.Chmod(src+"/s/run", 0o750), os.Chmod(src+"/s", 0o710), os.Chmod(src, 0o700),
		os.Chtimes(src+"/s/run", then, then), os.Chtimes(src+"/s", then, then)))
	for name, run := range directions {
		dst := t.TempDir()
		must(t, os.Chmod(dst, 0o775))
		result, err := run(t.Context(), src+"/.", dst, false)
		must(t, err)
		got := map[string]fs.FileMode{}
		for _, file := range []string{".", "s", "s/run", "s/same"} {
			info, err := os.Stat(dst + "/" + file)
			must(t, err)
			got[file] = info.Mode().Perm()
			if file != "." && !info.ModTime().Equal(then) {
				t.Errorf("%s: %s has the time %v", name, file, info.ModTime())
			}
		}
		if !maps.Equal(got, map[string]fs.FileMode{".": 0o775, "s": 0o710, "s/run": 0o750, "s/same": 0o750}) || result.Files != 4 {
			t.Errorf("%s: %v, %+v", name, got, result)
		}
	}
}

func TestStreamsAreTarArchives(t *testing.T) {
	src, dst := makeTree(t, "d/ d/a=1 d/b="+strings.Repeat("2", 2000)), t.TempDir()
	var archive bytes.Buffer
	_, err := Download(t.Context(), thisMachine, Request{Remote: src + "/d", Out: &archive})
	must(t, err)
	for _, bad := range [][]byte{nil, []byte("text"), archive.Bytes()[:2500], archiveOf(t, "../x=1")} {
		if _, err := Upload(t.Context(), thisMachine, Request{Remote: dst, In: bytes.NewReader(bad)}); exitCode(err) != api.ExitUsage || readTree(t, dst) != "" {
			t.Errorf("%d bytes: %v, and left %.80q", len(bad), err, readTree(t, dst))
		}
	}
	_, err = Upload(t.Context(), thisMachine, Request{Remote: dst, In: &archive})
	if err != nil || readTree(t, dst) != readTree(t, src) {
		t.Errorf("%v: %.80q", err, readTree(t, dst))
	}
}

func TestAnInterruptedUploadLeavesNothing(t *testing.T) {
	src := makeTree(t, "f="+strings.Repeat("1", 100_000))
	// The agent sends all three in this order. On a slow machine, the script has no time between them.
	for _, signals := range [][]syscall.Signal{{syscall.SIGHUP, syscall.SIGTERM}, {syscall.SIGKILL}} {
		dst := makeTree(t, "f=old")
		interrupted := Guest{Name: "web", Run: func(_ context.Context, argv []string, stdio guestwire.ExecIO) (int, error) {
			cmd := exec.Command(argv[0], argv[1:]...)
			cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
			in, err := cmd.StdinPipe()
			must(t, errors.Join(err, cmd.Start()))
			_, err = io.CopyN(in, stdio.Stdin, 50_000)
			must(t, err)
			testwait.Until(t, time.Minute, "a part of the file", func() bool {
				parts, _ := filepath.Glob(dst + "/.form-cp-*/data") // the pattern is valid
				return len(parts) > 0
			})
			for _, s := range signals {
				_ = syscall.Kill(-cmd.Process.Pid, s) // the first may have ended the group
			}
			return 0, cmd.Wait()
		}}
		if _, err := Upload(t.Context(), interrupted, Request{Local: src + "/f", Remote: dst}); err == nil {
			t.Error("the copy has succeeded")
		}
		testwait.Until(t, time.Minute, "the part to vanish", func() bool {
			entries, err := os.ReadDir(dst)
			return err == nil && len(entries) == 1
		})
		if got := readTree(t, dst); got != "f=old" {
			t.Errorf("%v: left %.80q", signals, got)
		}
	}
}

// archiveOf takes the words of makeTree, and "hard-link<target".
func archiveOf(t testing.TB, words string) []byte {
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for word := range strings.FieldsSeq(words) {
		h, text := &tar.Header{Name: word, Typeflag: tar.TypeDir, Mode: 0o6755}, ""
		if at := strings.IndexAny(word, "=><"); at >= 0 {
			h.Name, h.Typeflag = word[:at], map[byte]byte{'=': tar.TypeReg, '>': tar.TypeSymlink, '<': tar.TypeLink}[word[at]]
			if h.Linkname = word[at+1:]; h.Typeflag == tar.TypeReg {
				text, h.Size, h.Linkname = h.Linkname, int64(len(h.Linkname)), ""
			}
		}
		must(t, w.WriteHeader(h))
		_, err := io.WriteString(w, text)
		must(t, err)
	}
	must(t, w.Close())
	return b.Bytes()
}

func guestThatSends(archive []byte, code int) Guest {
	return Guest{Name: "web", Run: func(_ context.Context, _ []string, stdio guestwire.ExecIO) (int, error) {
		_, err := stdio.Stdout.Write(archive)
		return code, err
	}}
}

const neighbours = "out/ out/mine=1 secret=1"

var escapes = []string{
	"d/ d/../../secret=2", "d/ ../secret=2", "./ ../secret=2", "./ /secret=2", "d/ mine=2", "d=1 mine=2", "d/ d/l>../.. d/l/secret=2",
	"d>.. d/secret=2", "d/ d/l>../../secret d/l=2", "d/ d/h<../../secret", "d/ d/l>../.. d/h<d/l/secret", "d/ d/h<d/h", "d<../secret", "",
}

func TestAGuestCannotWriteOutsideTheDestination(t *testing.T) {
	for _, words := range escapes {
		dir := makeTree(t, neighbours)
		_, err := Download(t.Context(), guestThatSends(archiveOf(t, words), 0), Request{Remote: "/d", Local: dir + "/out"})
		if got := readTree(t, dir); err == nil || got != neighbours {
			t.Errorf("%q: %v, and left %q", words, err, got)
		}
	}
	// The guest chooses neither the file's name nor a special mode.
	dir := makeTree(t, neighbours)
	_, err := Download(t.Context(), guestThatSends(archiveOf(t, "mine=2"), 0), Request{Remote: "/d", Local: dir + "/out"})
	must(t, err)
	if info, err := os.Stat(dir + "/out/d"); err != nil || info.Mode() != 0o755 || readTree(t, dir) != "out/ out/d=2 out/mine=1 secret=1" {
		t.Errorf("%v, %v: %q", info, err, readTree(t, dir))
	}
	// Nor does a link from one copy redirect the next.
	dir = makeTree(t, "n>secret secret=1")
	if _, err := Download(t.Context(), guestThatSends(archiveOf(t, "d=2"), 0), Request{Remote: "/d", Local: dir + "/n"}); err == nil || readTree(t, dir) != "n>secret secret=1" {
		t.Errorf("%v: %q", err, readTree(t, dir))
	}
}

func TestAFailedDownloadReplacesNothing(t *testing.T) {
	whole := archiveOf(t, "mine=a-newer-text")
	for _, g := range []Guest{guestThatSends(whole, 1), guestThatSends(whole[:515], 0)} {
		dir := makeTree(t, neighbours)
		if _, err := Download(t.Context(), g, Request{Remote: "/mine", Local: dir + "/out"}); err == nil || readTree(t, dir) != neighbours {
			t.Errorf("%v: %q", err, readTree(t, dir))
		}
	}
}

func TestAFileThatTheKernelGeneratesIsRefused(t *testing.T) {
	dir := makeTree(t, neighbours)
	_, err := Download(t.Context(), thisMachine, Request{Remote: "/proc/meminfo", Local: dir + "/out"})
	if exitCode(err) != api.ExitUsage || readTree(t, dir) != neighbours {
		t.Errorf("%v: %q", err, readTree(t, dir))
	}
}

func FuzzDownload(f *testing.F) {
	for _, words := range append(escapes, "d/ d/a=1 d/b<d/a d/c>a") {
		f.Add(words)
	}
	f.Fuzz(func(t *testing.T, words string) {
		if strings.Contains(words, "\x00") || strings.Contains(words, "/=") {
			t.Skip("tar cannot write this")
		}
		dir := makeTree(t, neighbours)
		_, _ = Download(t.Context(), guestThatSends(archiveOf(t, words), 0), Request{Remote: "/d", Local: dir + "/out"}) // only the effect matters
		must(t, os.RemoveAll(dir+"/out/d"))
		if got := readTree(t, dir); got != neighbours {
			t.Errorf("left %q", got)
		}
	})
}
