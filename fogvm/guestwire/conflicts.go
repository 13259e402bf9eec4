package guestwire

import (
	"bufio"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"path"
	"strconv"
	"strings"
)

// A conflict is a path at which an app has written data, and which a new pack changes too.

// FindConflictsName is a command that is built into the agent. It reads the lines of WritePackFile, and prints each
// conflict as a quoted path on a line of its own, at most MaxConflicts.
const FindConflictsName = "@conflicts"

// WrittenName is a command that is built into the agent. It prints a codes.Written, which is newer than any Status.
const WrittenName = "@written"

// MaxConflicts limits the output of FindConflictsName.
const MaxConflicts = 100

// PackFile is a file or link of a pack.
type PackFile struct {
	Path   string // absolute
	Size   int64
	Digest string
}

// DigestOfContent returns the PackFile.Digest of a regular file.
func DigestOfContent(writeTo func(io.Writer) (int64, error)) (string, error) {
	sum := sha256.New()
	_, err := writeTo(sum)
	return fmt.Sprintf("%x", sum.Sum(nil)[:16]), err
}

// DigestOfLink returns the PackFile.Digest of a symbolic link.
func DigestOfLink(target string) string {
	sum := sha256.Sum256([]byte(target))
	return fmt.Sprintf("link-%x", sum[:16])
}

// WritePackFile writes one line.
func WritePackFile(w io.Writer, f PackFile) error {
	_, err := fmt.Fprintf(w, "%s %d %q\n", f.Digest, f.Size, f.Path)
	return err
}

// ReadPackFiles visits the lines of WritePackFile.
func ReadPackFiles(r io.Reader, visit func(PackFile) error) error {
	lines := bufio.NewScanner(r)
	for lines.Scan() {
		digest, rest, _ := strings.Cut(lines.Text(), " ")
		size, quoted, _ := strings.Cut(rest, " ")
		f := PackFile{Digest: digest}
		var sizeErr, pathErr error
		f.Size, sizeErr = strconv.ParseInt(size, 10, 64)
		f.Path, pathErr = strconv.Unquote(quoted)
		if errors.Join(sizeErr, pathErr) != nil || f.Size < 0 || f.Path == "/" || !path.IsAbs(f.Path) || path.Clean(f.Path) != f.Path {
			return fmt.Errorf("%.200q describes no file of a pack", lines.Text())
		}
		if err := visit(f); err != nil {
			return err
		}
	}
	return lines.Err()
}

// DescribeConflicts names the first of some conflicts.
func DescribeConflicts(paths []string) string {
	const named = 3
	var quoted []string
	for _, p := range paths[:min(len(paths), named)] {
		quoted = append(quoted, fmt.Sprintf("%.200q", p))
	}
	list := strings.Join(quoted, ", ")
	if len(paths) > named {
		list += " and more files"
	}
	return "the app has written to " + list + ", which the new release changes too"
}
