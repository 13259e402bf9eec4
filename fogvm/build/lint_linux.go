package build

import (
	"bytes"
	"errors"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// lintPack warns about mistakes that would fail only at run time, with a misleading message.
func (b *builder) lintPack() {
	b.ctxDir.warnDockerIgnore()
	b.lintEntrypoint()
	for i := range b.plan {
		if s := &b.plan[i]; s.set != nil {
			b.lintLinks(s)
		}
	}
}

// statInSteps returns the file that the steps left at an absolute path. unsure is true if the
// answer depends on the base or on an unreadable file.
func (b *builder) statInSteps(name string) (st fs.FileInfo, head []byte, unsure bool) {
	rel := strings.TrimPrefix(name, "/")
	for _, upper := range b.stack.Lowers {
		root, err := os.OpenRoot(upper)
		if err != nil {
			return nil, nil, true
		}
		st, head, err = readHead(root, rel)
		if err := errors.Join(err, root.Close()); errors.Is(err, fs.ErrNotExist) {
			continue
		} else if err != nil {
			return nil, nil, true
		}
		if sys, ok := st.Sys().(*syscall.Stat_t); ok && sys.Mode&unix.S_IFMT == unix.S_IFCHR && sys.Rdev == 0 {
			return nil, nil, false // deleted
		}
		return st, head, false
	}
	return nil, nil, true
}

func readHead(root *os.Root, name string) (fs.FileInfo, []byte, error) {
	st, err := root.Stat(name)
	if err != nil || !st.Mode().IsRegular() {
		return st, nil, err
	}
	f, err := root.Open(name)
	if err != nil {
		return nil, nil, err
	}
	head, err := io.ReadAll(io.LimitReader(f, 4<<10))
	return st, head, errors.Join(err, f.Close())
}

var shells = []string{"sh", "bash", "dash", "ash", "zsh", "ksh"}

// entrypointFile returns the file that an entrypoint starts, if it names one by path. byShell means
// that a shell reads the file, so its mode and first line do not matter.
func entrypointFile(argv []string, workdir string) (name string, byShell, exec bool) {
	exec = true
	if len(argv) == 3 && argv[0] == "/bin/sh" && argv[1] == "-c" {
		exec = false
		argv = strings.Fields(strings.TrimPrefix(strings.TrimSpace(argv[2]), "exec "))
	}
	if len(argv) > 1 && slices.Contains(shells, path.Base(argv[0])) && !strings.HasPrefix(argv[1], "-") {
		byShell, argv = true, argv[1:]
	}
	if len(argv) == 0 || !byShell && !strings.Contains(argv[0], "/") || strings.ContainsAny(argv[0], "$`*;&|<>(){}'\"\\") {
		return "", false, false
	}
	if name = argv[0]; !path.IsAbs(name) {
		name = path.Join("/", workdir, name)
	}
	return path.Clean(name), byShell, exec
}

func (b *builder) lintEntrypoint() {
	name, byShell, exec := entrypointFile(b.File.Entrypoint, b.File.Workdir)
	if name == "" {
		return
	}
	st, head, unsure := b.statInSteps(name)
	if st == nil || unsure || !st.Mode().IsRegular() {
		return
	}
	first, _, _ := bytes.Cut(head, []byte("\n"))
	script := bytes.HasPrefix(head, []byte("#!"))
	switch {
	case byShell && bytes.HasSuffix(first, []byte("\r")):
		b.ctxDir.addWarning("ENTRYPOINT starts %s, which has Windows line endings, so the shell reads a CR as part of each command: save it with LF line endings", name)
	case script && bytes.HasSuffix(first, []byte("\r")):
		b.ctxDir.addWarning("ENTRYPOINT starts %s, which has Windows line endings, so its interpreter is not found: save it with LF line endings", name)
	case byShell:
	case st.Mode()&0o111 == 0:
		b.ctxDir.addWarning("ENTRYPOINT starts %s, which is not executable: write COPY --chmod=755, or chmod +x it before the build", name)
	case bytes.HasPrefix(head, []byte("\ufeff#!")):
		b.ctxDir.addWarning("ENTRYPOINT starts %s, which begins with a byte-order mark, so its interpreter is not found: save it as UTF-8 without one", name)
	case exec && !script && !bytes.HasPrefix(head, []byte("\x7fELF")):
		b.ctxDir.addWarning("ENTRYPOINT starts %s, which is not a program and names no interpreter: begin it with a line such as #!/bin/sh", name)
	}
}

// systemDirs contain files of the base, so a link into them may be valid.
var systemDirs = []string{"usr", "etc", "var", "bin", "sbin", "lib", "lib64", "root", "home"}

func (b *builder) lintLinks(s *plannedStep) {
	dest := s.step.Copy.Dest
	for _, e := range s.set.entries {
		if e.Type != fs.ModeSymlink {
			continue
		}
		if path.IsAbs(e.Link) {
			if here, err := filepath.Abs(b.Context); err == nil && here != "/" && isInside(path.Clean(e.Link), here) {
				b.ctxDir.addWarning("%s leads to %s, a folder of this machine: make the link relative", e.From, e.Link)
			}
			continue
		}
		target := path.Join(path.Dir(path.Join(dest, e.To)), e.Link)
		st, _, unsure := b.statInSteps(target)
		if st != nil {
			continue
		}
		_, err := b.ctxDir.root.Lstat(path.Join(path.Dir(e.From), e.Link))
		top, _, _ := strings.Cut(strings.TrimPrefix(target, "/"), "/")
		if err == nil || !unsure || isInside(target, dest) && !slices.Contains(systemDirs, top) {
			b.ctxDir.addWarning("%s leads to %s, which is not in the pack: COPY that to %s, or copy the folder above both", e.From, e.Link, target)
		}
	}
}
