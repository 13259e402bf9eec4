package diagnose

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	"github.com/formthefog/formation/fogvm/guest/process"
)

// ExplainStartFailure returns why a program did not start, with a fix, or "" if that is unknown.
func ExplainStartFailure(c process.Command) string {
	name := c.Argv[0]
	path, err := process.LookPath(name, c.Env, c.Dir)
	if err != nil {
		return err.Error() + "; " + installHint(name, c)
	}
	if !filepath.IsAbs(path) {
		path = filepath.Join(c.Dir, path)
	}
	info, err := os.Stat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return fmt.Sprintf("%s does not exist; use COPY to add it to the VM", path)
	case err != nil:
		return ""
	case info.IsDir():
		return path + " is a folder, not a program"
	case info.Mode()&0o111 == 0:
		return fmt.Sprintf("%s is not executable; COPY it with --chmod=755", path)
	}
	if why := explainDeniedAccess(c); why != "" {
		return why
	}
	return explainBadProgram(path, c)
}

func installHint(name string, c process.Command) string {
	if c.Image {
		return "add it to the image, or give its full path"
	}
	packages := map[string]string{
		"node": "nodejs", "npx": "npm", "python3": "python3", "pip": "python3-pip", "pip3": "python3-pip", "gunicorn": "gunicorn",
		"java": "default-jre-headless", "php": "php-cli", "ruby": "ruby", "bundle": "ruby-bundler", "bash": "bash",
	}
	switch p := packages[name]; {
	case p != "":
		return "INSTALL " + p
	case name == "python":
		return "INSTALL python3, and call it python3"
	}
	return "INSTALL the package that contains it, or give its full path"
}

// explainBadProgram returns why a program's file cannot run, or "". It checks the encoding, the
// line endings, the interpreter and the architecture.
func explainBadProgram(path string, c process.Command) string {
	f, err := os.Open(path)
	if err != nil {
		return ""
	}
	defer f.Close()
	head := make([]byte, 4<<10)
	n, err := io.ReadFull(f, head)
	if err != nil && !errors.Is(err, io.ErrUnexpectedEOF) && !errors.Is(err, io.EOF) {
		return ""
	}
	head = head[:n]
	line, _, _ := bytes.Cut(head, []byte("\n"))
	script, isScript := strings.CutPrefix(string(line), "#!")
	switch {
	case n == 0:
		return path + " is empty"
	case bytes.HasPrefix(head, []byte("\x7fELF")):
		return explainBadBinary(path, head)
	case bytes.HasPrefix(head, []byte("\xef\xbb\xbf")):
		return path + " begins with a byte-order mark; save it as UTF-8 without one"
	case bytes.HasPrefix(head, []byte("\xff\xfe")), bytes.HasPrefix(head, []byte("\xfe\xff")):
		return path + " is saved as UTF-16; save it as UTF-8"
	case bytes.HasSuffix(line, []byte("\r")):
		return path + " has Windows line endings; save it with LF"
	case !isScript:
		return path + " has no #! line; begin it with #!/bin/sh"
	}
	words := strings.Fields(script)
	if len(words) == 0 {
		return path + " names no interpreter after #!; begin it with #!/bin/sh"
	}
	if _, err := os.Stat(words[0]); err != nil {
		return fmt.Sprintf("%s needs %s, which is missing; %s", path, words[0], installHint(filepath.Base(words[0]), c))
	}
	if filepath.Base(words[0]) != "env" {
		return ""
	}
	for _, w := range words[1:] {
		if strings.HasPrefix(w, "-") || strings.Contains(w, "=") {
			continue
		}
		if _, err := process.LookPath(w, c.Env, c.Dir); err != nil {
			return fmt.Sprintf("%s needs %s, which is missing; %s", path, w, installHint(w, c))
		}
		break
	}
	return ""
}

// elfMachines maps e_machine of an ELF file to a Go architecture.
var elfMachines = map[uint16]string{3: "386", 40: "arm", 62: "amd64", 183: "arm64", 243: "riscv64"}

// explainBadBinary returns a reason if an ELF file needs another processor or a missing loader.
func explainBadBinary(path string, head []byte) string {
	const headerSize, is64, isLittle = 64, 2, 1
	if len(head) < headerSize || head[4] != is64 || head[5] != isLittle {
		return ""
	}
	le := binary.LittleEndian
	if built := elfMachines[le.Uint16(head[18:])]; built != "" && built != runtime.GOARCH {
		return fmt.Sprintf("%s is built for %s, but this VM is %s; build it for linux/%s", path, built, runtime.GOARCH, runtime.GOARCH)
	}
	const interpreter, entrySize = 3, 56
	at := le.Uint64(head[32:])
	for range le.Uint16(head[56:]) {
		if at > uint64(len(head)-entrySize) {
			return ""
		}
		e := head[at:]
		at += entrySize
		if le.Uint32(e) != interpreter {
			continue
		}
		from, size := le.Uint64(e[8:]), le.Uint64(e[32:])
		if from > uint64(len(head)) || size > uint64(len(head))-from {
			return ""
		}
		loader := strings.TrimRight(string(head[from:from+size]), "\x00")
		if _, err := os.Stat(loader); err != nil {
			return fmt.Sprintf("%s needs %s, which is missing: it is built for another system; build it on Debian, or link it statically", path, loader)
		}
		return ""
	}
	return ""
}

// ExplainScriptFailure finds the program in a command line that cannot run, and returns why. The
// shell or env that starts such a program reports only "not found".
func ExplainScriptFailure(c process.Command) string {
	programs, read := startedPrograms(c.Argv)
	for _, p := range programs {
		if !strings.ContainsRune(p, '/') {
			continue // looked up in PATH, where packages put it
		}
		if why := ExplainStartFailure(process.Command{Argv: []string{p}, Env: c.Env, Dir: c.Dir, As: c.As, Image: c.Image}); why != "" {
			return why
		}
	}
	if read == "" {
		return ""
	}
	if !filepath.IsAbs(read) {
		read = filepath.Join(c.Dir, read)
	}
	if why := explainBadProgram(read, c); strings.Contains(why, "line endings") { // the shell reports other errors itself
		return why
	}
	return ""
}

// startedPrograms returns argv[0] and the programs it starts, and a script that a shell reads.
func startedPrograms(argv []string) (programs []string, read string) {
	programs = argv[:1]
	switch filepath.Base(argv[0]) {
	case "sh", "bash", "dash":
	default:
		return programs, ""
	}
	for i, arg := range argv[1:] {
		switch {
		case !strings.HasPrefix(arg, "-"):
			return programs, arg
		case strings.Contains(arg, "c") && i+2 < len(argv):
			return append(slices.Clone(programs), commandsIn(argv[i+2])...), ""
		}
	}
	return programs, ""
}

// commandsIn returns the first word of each command in a shell command line.
func commandsIn(line string) []string {
	var out []string
	for _, part := range strings.FieldsFunc(line, func(r rune) bool { return strings.ContainsRune("\n;&|()", r) }) {
		for _, w := range strings.Fields(part) {
			if w == "exec" || strings.Contains(w, "=") {
				continue
			}
			if !strings.ContainsAny(w, "$`'\"<>*") {
				out = append(out, w)
			}
			break
		}
	}
	return out
}
