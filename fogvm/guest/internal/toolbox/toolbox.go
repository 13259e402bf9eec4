// Package toolbox runs programs of the Debian base in a root that is a container image.
//
// A tool is started by the base's own loader with the base's libraries, so it works with any
// C library of the image, or none. It sees the image's files, and its children are not affected.
package toolbox

import (
	"bytes"
	"debug/elf"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/containerd/continuity/fs"
)

// Names lists the tools. Programs that manage a Debian system, such as apt or useradd, are
// left out: they would damage another system.
func Names() []string {
	return strings.Fields(`awk base64 basename bash cat chgrp chmod chown cksum clear cmp comm cp cut date
		dd df diff dirname dmesg du echo env expr false find flock free getent grep groups gunzip gzip head
		hostname id install ip kill ln ls lsmod md5sum mkdir mkfifo mktemp modprobe more mount mv nice nohup
		nproc nsenter od paste pgrep ping pkill printenv printf ps pwd readlink realpath rm rmdir rsync scp sed
		seq setsid sh sha1sum sha256sum sha512sum sleep sort split ss stat stty sync sysctl tac tail tar tee
		test timeout top touch tr true truncate tty umount uname uniq uptime watch wc which whoami xargs yes zcat`)
}

// Command returns the command line that runs a tool of the base mounted at root.
func Command(root, name string, args []string) ([]string, error) {
	f, err := openTool(root, name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	var magic [2]byte
	if _, err := f.ReadAt(magic[:], 0); err == nil && string(magic[:]) == "#!" && name != "bash" {
		return Command(root, "bash", append([]string{f.Name()}, args...))
	}
	loader, err := readLoader(f)
	if err == nil {
		loader, err = fs.RootPath(root, loader)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", f.Name(), err)
	}
	if name == "modprobe" {
		args = append([]string{"-d", root, "-C", filepath.Join(root, "lib/modprobe.d")}, args...)
	}
	// Debian keeps the libraries in the loader's folder.
	return append([]string{loader, "--inhibit-cache", "--library-path", filepath.Dir(loader), "--argv0", name, f.Name()}, args...), nil
}

// Environ adapts the image's environment to a tool.
func Environ(root string, env []string) []string {
	env = slices.DeleteFunc(slices.Clone(env), func(kv string) bool {
		return strings.HasPrefix(kv, "LD_PRELOAD=") || strings.HasPrefix(kv, "TERMINFO_DIRS=")
	})
	return append(env, "TERMINFO_DIRS=:"+filepath.Join(root, "lib/terminfo"))
}

func openTool(root, name string) (*os.File, error) {
	for _, folder := range []string{"/usr/bin", "/usr/sbin"} {
		path, err := fs.RootPath(root, filepath.Join(folder, name))
		if err != nil {
			return nil, err
		}
		if f, err := os.Open(path); !errors.Is(err, os.ErrNotExist) {
			return f, err
		}
	}
	return nil, errors.New("neither the image nor its base has this program; add it to the image, or run `form base build` and ship again")
}

func readLoader(f io.ReaderAt) (string, error) {
	program, err := elf.NewFile(f)
	if err != nil {
		return "", err
	}
	for _, p := range program.Progs {
		if p.Type == elf.PT_INTERP {
			path, err := io.ReadAll(io.LimitReader(p.Open(), 4<<10))
			return string(bytes.TrimRight(path, "\x00")), err
		}
	}
	return "", errors.New("the program names no loader")
}
