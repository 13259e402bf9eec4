package main

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing/fstest"
	"time"
)

// benchSandbox compares a new sandbox's first command with form run, for the same pack and command.
func benchSandbox(ctx context.Context, e *env) (map[string]float64, error) {
	node, o, err := startOwnedHost(ctx, e, "node", "--vm-templates", "on")
	if err != nil {
		return nil, err
	}
	source := filepath.Join(e.Dir, "plain")
	if err := os.CopyFS(source, fstest.MapFS{"Formfile": {Data: []byte("NAME plain\nNOCOPY\nINIT agent\nREPLICAS 1\n")}}); err != nil {
		return nil, err
	}
	if _, err := o.runForm(ctx, "ship", source, "--wait"); err != nil {
		return nil, err
	}
	if _, err := node.awaitLogLine(ctx, "template made"); err != nil {
		return nil, err
	}
	var cold, spare []float64
	for range 5 {
		begin := time.Now()
		_, err := o.runForm(ctx, "run", "plain", "--", "/bin/bash", "-l", "-c", "true")
		task := time.Since(begin).Seconds()
		without, coldErr := timeSandbox(ctx, o, 0)
		with, spareErr := timeSandbox(ctx, o, 1)
		if err := cmp.Or(err, coldErr, spareErr); err != nil {
			return nil, err
		}
		e.logf("form run: %.2f s; a sandbox: %.2f s, and %.2f s with a spare", task, without, with)
		cold, spare = append(cold, without/task), append(spare, with/task)
	}
	return map[string]float64{"sandbox-ratio": median(cold), "sandbox-spare-ratio": median(spare)}, nil
}

// timeSandbox starts a front end, waits for its spares, and makes the requests that the SDK would.
func timeSandbox(ctx context.Context, o *owner, spares int) (seconds float64, err error) {
	server := o.command(ctx, "sandbox", "serve", "--json", "--template", "plain", "--spares", strconv.Itoa(spares))
	out, err := server.StdoutPipe()
	notes, notesErr := server.StderrPipe()
	if err = cmp.Or(err, notesErr, server.Start()); err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, server.Process.Signal(os.Interrupt), server.Wait()) }()
	var at map[string]string
	err = json.NewDecoder(out).Decode(&at)
	for lines := bufio.NewScanner(notes); spares > 0 && lines.Scan() && !strings.Contains(lines.Text(), "spare sandbox"); {
	}
	var box struct{ SandboxID, EnvdAccessToken string }
	send := func(method, path, format, body string) ([]byte, error) {
		r, err := http.NewRequestWithContext(ctx, method, at["api_url"]+path, strings.NewReader(body))
		if err != nil {
			return nil, err
		}
		r.Header = http.Header{
			"Content-Type": {"application/" + format}, "X-Api-Key": {at["api_key"]}, "E2b-Sandbox-Id": {box.SandboxID}, "X-Access-Token": {box.EnvdAccessToken},
		}
		answer, err := http.DefaultClient.Do(r)
		if err != nil {
			return nil, err
		}
		defer answer.Body.Close()
		return io.ReadAll(answer.Body)
	}
	begin := time.Now()
	created, createErr := send("POST", "/v2/sandboxes", "json", "{}")
	if err = cmp.Or(err, createErr, json.Unmarshal(created, &box)); err != nil {
		return 0, err
	}
	const start = `{"process":{"cmd":"/bin/bash","args":["-l","-c","true"]}}`
	events, err := send("POST", "/process.Process/Start", "connect+json", fmt.Sprintf("\x00\x00\x00\x00%c%s", len(start), start))
	seconds = time.Since(begin).Seconds()
	if !bytes.Contains(events, []byte(`"exitCode":0`)) {
		return 0, cmp.Or(err, fmt.Errorf("the command has failed: %s %q", created, events))
	}
	_, err = send("DELETE", "/sandboxes/"+box.SandboxID, "json", "")
	return seconds, err
}
