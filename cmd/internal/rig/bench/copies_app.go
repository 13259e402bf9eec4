package main

import (
	"bufio"
	"context"
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"
)

//go:embed copies_load.py
var loadScript []byte

// sqliteApp returns the Formfile of loadScript with SQLite, on a volume unless gibibytes is 0.
func sqliteApp(gibibytes int) string {
	formfile := `NAME load
MEM 512M
INSTALL python3
COPY load.py /app/
EXPOSE 8080
ENTRYPOINT ["python3", "/app/load.py", "sqlite"]
`
	if gibibytes > 0 {
		formfile += fmt.Sprintf("VOLUME /data %dG\n", gibibytes)
	}
	return formfile
}

// buildApp builds a Formfile that copies load.py, and returns the pack.
func (o *owner) buildApp(ctx context.Context, formfile string) (string, error) {
	dir, err := os.MkdirTemp(o.e.Dir, "app")
	if err != nil {
		return "", err
	}
	if err := errors.Join(os.WriteFile(filepath.Join(dir, "Formfile"), []byte(formfile), 0o644),
		os.WriteFile(filepath.Join(dir, "load.py"), loadScript, 0o644)); err != nil {
		return "", err
	}
	// The build needs Debian's archive, and no node.
	outside := *o.e
	outside.NetNS = nil
	return (&owner{e: &outside, home: o.home}).lastLine(ctx, "pack", "build", dir)
}

// app is a connection to loadScript in a guest. After an error, ask does nothing and close returns the error.
type app struct {
	name string
	in   io.Writer
	out  *bufio.Reader
	end  func()
	err  error
}

// openApp returns a connection that has answered once, or has an error.
func (o *owner) openApp(ctx context.Context, name string) *app {
	ctx, cancel := context.WithCancel(ctx)
	cmd := o.command(ctx, "exec", "-T", name, "--", "bash", "-ec", "exec 3<>/dev/tcp/127.0.0.1/8080; cat <&3 & exec cat >&3")
	cmd.Stderr = o.e.Log
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	a := &app{name: name, in: in, out: bufio.NewReader(out), err: errors.Join(inErr, outErr), end: func() {
		cancel()
		_ = cmd.Wait() // it was killed
	}}
	if a.err == nil {
		a.err = cmd.Start()
	}
	a.ask("clock", 1)
	return a
}

// ask sends a request, and returns the count numbers of its answer. They are 0 after an error.
func (a *app) ask(request string, count int) (answer []float64) {
	if a.err != nil {
		return make([]float64, count)
	}
	var line []byte
	_, err := fmt.Fprintln(a.in, request)
	if err == nil {
		line, err = a.out.ReadBytes('\n')
	}
	if err == nil && (json.Unmarshal(line, &answer) != nil || len(answer) != count) {
		err = fmt.Errorf("the answer is %q", line)
	}
	if err != nil {
		a.err = fmt.Errorf("ask %s for %q: %w", a.name, request, err)
		return make([]float64, count)
	}
	return answer
}

func (a *app) commit(count int) []float64 { return a.ask(fmt.Sprint("commit ", count), count) }

func (a *app) close() error {
	a.end()
	return a.err
}

// clockLag returns by how many seconds the guest's clock is behind the time since origin. It uses the
// quickest of some requests, whose half is the most that the result can be wrong by.
func (a *app) clockLag(origin time.Time) (lag float64) {
	quickest := time.Hour
	for range 30 {
		asked := time.Now()
		clock := a.ask("clock", 1)[0]
		if took := time.Since(asked); took < quickest {
			quickest, lag = took, (asked.Sub(origin)+took/2).Seconds()-clock
		}
	}
	return lag
}

// The requests that choose how SQLite commits. PostgreSQL has one way, and needs none.
const (
	growingLog = "grow_log"
	reusedLog  = "reuse_log"
)

// compareCommits lets two apps take turns, so that both see the same machine. It returns the ratio of
// their median commits.
func (o *owner) compareCommits(ctx context.Context, ours, theirs, load string, turns int) (float64, error) {
	const commitsPerTurn, warmUpCommits = 20, 50
	apps := [2]*app{o.openApp(ctx, ours), o.openApp(ctx, theirs)}
	var took [2][]float64
	for _, a := range apps {
		if load != "" {
			a.ask(load, 0)
		}
		a.commit(warmUpCommits)
	}
	for range turns {
		for i, a := range apps {
			took[i] = append(took[i], a.commit(commitsPerTurn)...)
		}
	}
	if err := errors.Join(apps[0].close(), apps[1].close()); err != nil {
		return 0, err
	}
	o.e.logf("the median of %d commits: %s %.2f ms, %s %.2f ms", len(took[0]), ours, 1000*median(took[0]), theirs, 1000*median(took[1]))
	return median(took[0]) / median(took[1]), nil
}
