//go:build e2e

package e2e

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/tools/txtar"

	"github.com/formthefog/formation/internal/testing/testtier"
)

// everydayApps run for every change: a full disk, a volume and systemd. make test-all also runs the other applications.
var everydayApps = []string{"full", "notes", "services"}

// TestE2EApps runs real software as its users would. Each file in testdata/apps is a folder with a
// Formfile, preceded by one step per line:
//
//	ship [fails] => TEXT        form ship --wait succeeds, or fails, and its stderr matches TEXT
//	commit [fails] => TEXT      the same for form commit
//	get PORT PATH => TEXT       fetches a page
//	client PORT SCRIPT => TEXT  runs a local script; $PORT is forwarded to the guest's port
//	exec [/N] SCRIPT => TEXT    runs a script as root in the guest, or in replica N
//	status => TEXT              form status, stdout and stderr
//	logs => TEXT                form logs
//	rollback => TEXT            form manage rollback, stderr
//	form ARGS => TEXT           any other command, stdout and stderr
//	backup, restore => TEXT     form backup to a file, and form restore from it
//	clone SCRIPT => TEXT        like exec, in a clone of the instance
//	restart, stop, start        form manage …
//	write FILE "TEXT"           replaces a file in the folder
//	beside DIR                  also ships the Formfile in DIR
//
// TEXT is a regular expression. Every step except ship is repeated until its output matches, for as
// long as a boot may take.
func TestE2EApps(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 2)
	if !hasRealVMs(t) {
		return
	}
	me := f.via(f.nodes[0])
	me.setUp()
	files, err := filepath.Glob(filepath.Join("testdata", "apps", "*.txtar"))
	if err != nil || len(files) == 0 {
		t.Fatalf("no applications: %v", err)
	}
	for _, name := range everydayApps {
		if file := filepath.Join("testdata", "apps", name+".txtar"); !slices.Contains(files, file) {
			t.Fatalf("%s is missing", file)
		}
	}
	for _, file := range files {
		name := strings.TrimSuffix(filepath.Base(file), ".txtar")
		t.Run(name, func(t *testing.T) {
			if !slices.Contains(everydayApps, name) {
				testtier.NeedAll(t)
			}
			t.Parallel()
			mine := *f // report failures on this subtest
			mine.t = t
			runApp(t, mine.via(f.nodes[0]), file)
		})
	}
}

// appStep is one line before the files.
type appStep struct {
	line, verb, args string
	want             *regexp.Regexp // may be nil
}

func readApp(t *testing.T, file string) (steps []appStep, dir string) {
	a, err := txtar.ParseFile(file)
	must(t, err)
	for line := range strings.Lines(string(a.Comment)) {
		if line = strings.TrimSpace(line); line == "" || line[0] == '#' {
			continue
		}
		s := appStep{line: line}
		left, want, has := strings.Cut(line, "=>")
		if has {
			s.want = regexp.MustCompile("(?s)" + strings.TrimSpace(want))
		}
		s.verb, s.args, _ = strings.Cut(strings.TrimSpace(left), " ")
		steps = append(steps, s)
	}
	dir = filepath.Join(t.TempDir(), "app")
	for _, f := range a.Files {
		name := filepath.Join(dir, filepath.FromSlash(f.Name))
		mode := os.FileMode(0o644)
		if strings.HasPrefix(string(f.Data), "#!") {
			mode = 0o755
		}
		must(t, errors.Join(os.MkdirAll(filepath.Dir(name), 0o755), os.WriteFile(name, f.Data, mode)))
	}
	return steps, dir
}

func runApp(t *testing.T, u user, file string) {
	steps, dir := readApp(t, file)
	name := strings.TrimSuffix(filepath.Base(file), ".txtar")
	defer func() {
		if t.Failed() {
			out, talk, _ := u.run("manage", "inspect", name)
			logs, _, _ := u.run("logs", "--tail", "40", name)
			t.Logf("%s%s\n%s", out, talk, logs)
		}
		for _, s := range steps {
			if s.verb == "beside" {
				u.run("rm", "--yes", s.args) // a failed test may not have shipped it
			}
		}
		u.run("rm", "--yes", name)
	}()
	for _, s := range steps {
		begun := time.Now()
		if err := runAppStep(u, name, dir, s); err != nil {
			t.Fatalf("%s: %v", s.line, err)
		}
		t.Logf("%5.1f s  %s", time.Since(begun).Seconds(), s.line)
	}
}

func runAppStep(u user, name, dir string, s appStep) error {
	var do func() (string, error)
	switch s.verb {
	case "ship":
		out, talk, code := u.run("ship", dir, "--wait", "--timeout", "8m")
		if fails := s.args == "fails"; fails != (code != 0) {
			return fmt.Errorf("exit %d: %s%s", code, out, talk)
		}
		return s.checkOutput(talk)
	case "commit":
		out, talk, code := u.run("commit", name+"/0", "-m", "by hand", "--ready-within", "8m")
		if fails := s.args == "fails"; fails != (code != 0) {
			return fmt.Errorf("exit %d: %s%s", code, out, talk)
		}
		return s.checkOutput(talk)
	case "rollback":
		out, talk, code := u.run("manage", "rollback", name, "--wait=all")
		if code != 0 {
			return fmt.Errorf("exit %d: %s%s", code, out, talk)
		}
		return s.checkOutput(talk)
	case "form":
		out, talk, code := u.run(strings.Fields(s.args)...)
		if code != 0 {
			return fmt.Errorf("exit %d: %s%s", code, out, talk)
		}
		return s.checkOutput(out + talk)
	case "backup", "restore":
		argv := []string{"backup", name, "-o", dir + ".backup"}
		if s.verb == "restore" {
			argv = []string{"restore", "--yes", dir + ".backup"}
		}
		out, talk, code := u.run(argv...)
		if code != 0 {
			return fmt.Errorf("exit %d: %s%s", code, out, talk)
		}
		return s.checkOutput(talk)
	case "clone":
		twin := name + "-twin"
		defer u.run("rm", "--yes", twin)
		if out, talk, code := u.run("clone", name, twin); code != 0 {
			return fmt.Errorf("exit %d: %s%s", code, out, talk)
		}
		do = func() (string, error) {
			out, talk, code := u.run("manage", "exec", twin, "--", "sh", "-c", s.args)
			return out, failure(code, talk)
		}
	case "restart", "stop", "start":
		if out, talk, code := u.run("manage", s.verb, name); code != 0 {
			return fmt.Errorf("exit %d: %s%s", code, out, talk)
		}
		return nil
	case "write":
		file, quoted, _ := strings.Cut(s.args, " ")
		text, err := strconv.Unquote(quoted)
		return errors.Join(err, os.WriteFile(filepath.Join(dir, file), []byte(text), 0o755))
	case "beside":
		out, talk, code := u.run("ship", filepath.Join(dir, s.args), "--wait", "--timeout", "8m")
		if code != 0 {
			return fmt.Errorf("exit %d: %s%s", code, out, talk)
		}
		return nil
	case "get":
		port, path, _ := strings.Cut(s.args, " ")
		do = func() (string, error) {
			out, talk, code := u.with("GET "+path+" HTTP/1.0\r\n\r\n").run("proxy", name, port)
			return out, failure(code, talk)
		}
	case "client":
		port, script, _ := strings.Cut(s.args, " ")
		do = func() (string, error) { return u.client(name, filepath.Dir(dir), port, script) }
	case "exec":
		target, script := name, s.args
		if strings.HasPrefix(script, "/") {
			replica, rest, _ := strings.Cut(script, " ")
			target, script = name+replica, rest
		}
		do = func() (string, error) {
			out, talk, code := u.run("manage", "exec", target, "--", "sh", "-c", script)
			return out, failure(code, talk)
		}
	case "status", "logs":
		do = func() (string, error) {
			out, talk, _ := u.run(s.verb, name) // only the output is checked
			return out + talk, nil
		}
	default:
		return errors.New("no such step")
	}
	return s.retry(do)
}

func failure(code int, talk string) error {
	if code != 0 {
		return fmt.Errorf("exit %d: %s", code, talk)
	}
	return nil
}

func (s appStep) checkOutput(got string) error {
	if s.want != nil && !s.want.MatchString(got) {
		return fmt.Errorf("the answer is %q", got)
	}
	return nil
}

// retry repeats a step until its output matches.
func (s appStep) retry(do func() (string, error)) error {
	for end := time.Now().Add(bootTime); ; {
		got, err := do()
		if err == nil {
			err = s.checkOutput(got)
		}
		if err == nil || time.Now().After(end) {
			return err
		}
		time.Sleep(time.Second)
	}
}

// client runs a local script while form forward connects it to a guest's port.
func (u user) client(name, dir, port, script string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	forward := u.command(ctx, u.form, "forward", "0:"+port, name)
	forward.Cancel = func() error { return forward.Process.Signal(os.Interrupt) }
	out, err := forward.StdoutPipe()
	if err != nil {
		return "", err
	}
	var talk strings.Builder
	forward.Stderr = &talk
	if err := forward.Start(); err != nil {
		return "", err
	}
	address, err := bufio.NewReader(out).ReadString('\n')
	if errors.Is(err, io.EOF) {
		return "", errors.Join(errors.New(talk.String()), forward.Wait())
	}
	_, local, _ := strings.Cut(strings.TrimSpace(address), ":")
	if _, err := strconv.Atoi(local); err != nil {
		return "", fmt.Errorf("form forward answers %q", address)
	}
	cmd := exec.CommandContext(ctx, "bash", "-ec", script)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "PORT="+local, "HOME="+u.home)
	got, err := cmd.CombinedOutput()
	cancel()
	_ = forward.Wait() // it was interrupted
	if err != nil {
		return "", fmt.Errorf("%w: %s", err, got)
	}
	return string(got), nil
}
