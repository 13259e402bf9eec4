//go:build e2e

package e2e

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/google/shlex"

	"github.com/formthefog/formation/internal/testing/browsertest"
)

const axeScript = repoRoot + "/cmd/internal/owner/front/console/web/node_modules/axe-core/axe.min.js"

// hostileText would run a script, change a terminal's title and colours, and reverse the text after it.
// A page must show it as hostileTextShown.
const (
	hostileText      = "<img src=x onerror=alert(1)>\x1b]0;owned\a\x1b[31m\u202e"
	hostileTextShown = "<img src=x onerror=alert(1)>␛]0;owned␇␛[31m\ufffd"
)

// consoleProcess is a running form ui.
type consoleProcess struct {
	t     *testing.T
	stdin io.Writer
	links *bufio.Scanner
	link  string // the first
	stop  func()
}

// startConsole runs form ui in the folder dir, until the test ends.
func (u user) startConsole(t *testing.T, dir string, args ...string) *consoleProcess {
	t.Helper()
	cmd := u.command(context.Background(), append([]string{u.form, "ui", "--no-open"}, args...)...)
	var talk strings.Builder
	cmd.Dir, cmd.Stderr = dir, &talk
	stdin, err := cmd.StdinPipe()
	must(t, err)
	stdout, err := cmd.StdoutPipe()
	must(t, err)
	must(t, cmd.Start())
	p := &consoleProcess{t: t, stdin: stdin, links: bufio.NewScanner(stdout), stop: sync.OnceFunc(func() {
		_ = cmd.Process.Signal(syscall.SIGTERM) // Wait reports it if the console has ended before
		if err := cmd.Wait(); err != nil {
			t.Errorf("form ui: %v\n%s", err, &talk)
		}
	})}
	t.Cleanup(p.stop)
	p.link = p.readLink()
	return p
}

func (p *consoleProcess) readLink() string {
	p.t.Helper()
	if !p.links.Scan() {
		p.t.Fatal("form ui has printed no link")
	}
	return p.links.Text()
}

// newLink presses Enter in the console's terminal.
func (p *consoleProcess) newLink() string {
	p.t.Helper()
	_, err := io.WriteString(p.stdin, "\n")
	must(p.t, err)
	return p.readLink()
}

// consoleTab is the console in a browser.
type consoleTab struct {
	*browsertest.Tab
	t *testing.T
}

// openConsole runs form ui in the folder dir, and opens its link in a new browser.
func (u user) openConsole(t *testing.T, dir string, args ...string) consoleTab {
	t.Helper()
	b := consoleTab{browsertest.Start(t), t}
	b.load(u.startConsole(t, dir, args...).link)
	return b
}

func (b consoleTab) load(link string) {
	b.t.Helper()
	b.Open(link)
	b.Await("the console to be live", `document.querySelector(".side .badge")?.textContent === "live"`)
}

// in returns the same tab for a subtest.
func (b consoleTab) in(t *testing.T) consoleTab { return consoleTab{b.For(t), t} }

// visit goes to a page such as "apps/web/logs", without loading the console again.
func (b consoleTab) visit(page string) {
	b.t.Helper()
	b.Eval("location.hash = "+browsertest.Quote("#/"+page), nil)
}

// review waits until the page has loaded. It then checks its accessibility, its width, that no text has become
// an element, and that form accepts each command that the page shows.
func (b consoleTab) review(name string) {
	b.t.Helper()
	b.Await("the page to load", `!document.querySelector("p.loading[role=status]")`)
	b.Review(name, axeScript)
	var injected bool
	b.Eval(`!!document.querySelector("img[src=x]") || /[\x1b\u202e]/.test(document.body.textContent)`, &injected)
	if injected {
		b.t.Errorf("%s has taken hostile text for markup, or shows its control characters", name)
	}
	var commands []string
	b.Eval(`[...document.querySelectorAll(".command code")].map((c) => c.textContent).filter((c) => c.startsWith("form "))`, &commands)
	for _, command := range commands {
		if err := checkCommandLine(b.t, command); err != nil {
			b.t.Errorf("%s shows the command %s: %v", name, command, err)
		}
	}
}

// checkCommandLine lets form parse a command without running it.
func checkCommandLine(t *testing.T, line string) error {
	words, err := shlex.Split(line)
	if err != nil {
		return err
	}
	form := filepath.Join(requireEnv(t, "FORMATION_BIN"), "form")
	if out, err := exec.Command(form, append([]string{"check-syntax", "--"}, words[1:]...)...).CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	return nil
}
