// Package browser opens a secret link in the user's browser.
//
// Guarantees: the link appears on no command line, which every local user could read. The browser
// gets a file that only the user can read, and the file leads to the link.
package browser

import (
	"errors"
	"fmt"
	"html"
	"os"
	"os/exec"
	"runtime"
	"syscall"
)

// Opener opens links. The caller must close it.
type Opener struct {
	Getenv func(string) string
	files  []string
}

// Open starts the browser, and does not wait for it.
func (o *Opener) Open(link string) error {
	program, err := o.findProgram()
	if err != nil {
		return err
	}
	f, err := os.CreateTemp("", "form-ui-*.html")
	if err != nil {
		return err
	}
	o.files = append(o.files, f.Name())
	_, err = fmt.Fprintf(f, `<!doctype html><meta http-equiv="refresh" content="0;url=%[1]s"><title>Formation</title><a href="%[1]s">Open the console</a>`,
		html.EscapeString(link))
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}
	cmd := exec.Command(program, f.Name())
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // Ctrl-C for form must not end the browser
	if err := cmd.Start(); err != nil {
		return err
	}
	go func() { _ = cmd.Wait() }() // the user sees whether a page opens, and has the link anyway
	return nil
}

func (o *Opener) findProgram() (string, error) {
	switch {
	case o.Getenv("BROWSER") != "":
		return o.Getenv("BROWSER"), nil
	case runtime.GOOS == "darwin":
		return "open", nil
	case o.Getenv("DISPLAY") == "" && o.Getenv("WAYLAND_DISPLAY") == "":
		return "", errors.New("this session has no desktop")
	}
	return "xdg-open", nil
}

// Close deletes the files that lead to the links.
func (o *Opener) Close() (err error) {
	for _, name := range o.files {
		if e := os.Remove(name); !errors.Is(e, os.ErrNotExist) {
			err = errors.Join(err, e)
		}
	}
	return err
}
