package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/rig"
)

// formd is a daemon that a measurement has started.
type formd struct {
	*rig.Node
	client *api.Client // disturbs a measurement less than a run of form
}

// startFormd runs formd with the data folder dir and a new log, until ctx ends.
func startFormd(ctx context.Context, e *env, dir string, flags ...string) (*formd, error) {
	if err := cmp.Or(os.MkdirAll(dir, 0o700), os.RemoveAll(dir+".log")); err != nil {
		return nil, err
	}
	node, err := rig.StartNode(rig.NodeConfig{
		Program: filepath.Join(e.Bin, "formd"), Data: dir, Socket: dir + ".sock", Log: dir + ".log",
		Listen: rig.ListenAt(cmp.Or(e.Address, "127.0.0.1"), "0"), Flags: append([]string{"--metrics", "off"}, flags...),
		Command: func(argv ...string) *exec.Cmd {
			cmd := e.command(ctx, argv[0], argv[1:]...)
			cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
			cmd.WaitDelay, cmd.Env = 10*time.Second, append(os.Environ(), e.Environ...)
			return cmd
		},
	})
	if err != nil {
		return nil, err
	}
	return &formd{node, api.NewSocketClient(node.Socket, nil)}, nil
}

func (d *formd) terminate() error { return d.End(syscall.SIGTERM) }

// get returns an answer of the node's API that is not JSON.
func (d *formd) get(ctx context.Context, path string) ([]byte, error) {
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", d.Socket)
	}}}
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://localhost"+path, nil)
	if err != nil {
		return nil, err
	}
	response, err := client.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode != http.StatusOK {
		err = fmt.Errorf("GET %s: %s: %s", path, response.Status, body)
	}
	return body, err
}

// trafficLag is how long libp2p may take to add bytes to its totals.
const trafficLag = 2 * time.Second

// traffic returns the bytes that the node has "sent" or "received" on all its streams until now.
func (d *formd) traffic(ctx context.Context, direction string) (float64, error) {
	if err := sleepContext(ctx, trafficLag); err != nil {
		return 0, err
	}
	text, err := d.get(ctx, "/metrics")
	if err != nil {
		return 0, err
	}
	name := "formd_network_" + direction + "_bytes_total"
	for line := range strings.Lines(string(text)) {
		if value, ok := strings.CutPrefix(line, name+" "); ok {
			return strconv.ParseFloat(strings.TrimSpace(value), 64)
		}
	}
	return 0, fmt.Errorf("formd has no metric %s", name)
}
