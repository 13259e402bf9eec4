package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"
)

func init() {
	register(measurement{
		Figures: []figure{{Name: "package-moved-ratio", Unit: "x", Target: 1.2, AtMost: true}},
		Run:     benchPackage,
	})
}

// benchPackage ships an app, and then the same app with one more Debian package. It compares the
// bytes that the node receives over all protocols with the size of the package's layer.
func benchPackage(ctx context.Context, e *env) (_ map[string]float64, err error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Minute)
	defer cancel()
	metrics, err := freePort()
	if err != nil {
		return nil, err
	}
	d, err := startFormd(ctx, e, filepath.Join(e.Dir, "node"), "--vm-driver", "fake", "--metrics", metrics, "--accept", "any")
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, d.terminate()) }()
	o, err := newOwner(ctx, e, d)
	if err != nil {
		return nil, err
	}
	app := filepath.Join(e.Dir, "app")
	if err := os.MkdirAll(app, 0o700); err != nil {
		return nil, err
	}
	ship := func(packages ...string) (pack string, err error) {
		text := "NAME bench\nFROM debian:12\n"
		for _, p := range packages {
			text += "INSTALL " + p + "\n"
		}
		if err := os.WriteFile(filepath.Join(app, "Formfile"), []byte(text+"ENTRYPOINT sleep infinity\n"), 0o600); err != nil {
			return "", err
		}
		out, err := o.runForm(ctx, "--json", "ship", app, "--wait")
		if err != nil {
			return "", err
		}
		var answer struct {
			Pack string `json:"pack"`
		}
		return answer.Pack, json.Unmarshal(out, &answer)
	}
	if _, err := ship("tree"); err != nil {
		return nil, err
	}
	before, err := receivedBytes(ctx, metrics)
	if err != nil {
		return nil, err
	}
	id, err := ship("tree", "redis-server")
	if err != nil {
		return nil, err
	}
	after, err := receivedBytes(ctx, metrics)
	if err != nil {
		return nil, err
	}
	out, err := o.runForm(ctx, "--json", "pack", "inspect", id)
	if err != nil {
		return nil, err
	}
	var pack struct {
		Layers []struct {
			Size float64 `json:"size"`
		} `json:"layers"`
	}
	if err := json.Unmarshal(out, &pack); err != nil {
		return nil, fmt.Errorf("form pack inspect: %w", err)
	}
	if len(pack.Layers) != 2 || pack.Layers[0].Size == 0 {
		return nil, fmt.Errorf("two INSTALL gave the layers %+v", pack.Layers)
	}
	e.logf("package: %.0f bytes received for a layer of %.0f", after-before, pack.Layers[0].Size)
	return map[string]float64{"package-moved-ratio": (after - before) / pack.Layers[0].Size}, nil
}

// receivedBytes returns the bytes that a formd has received from peers.
func receivedBytes(ctx context.Context, metrics string) (float64, error) {
	if err := sleepContext(ctx, 3*time.Second); err != nil { // the metric is updated once a second
		return 0, err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+metrics+"/metrics", nil)
	if err != nil {
		return 0, err
	}
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return 0, err
	}
	defer res.Body.Close()
	lines := bufio.NewScanner(res.Body)
	for lines.Scan() {
		if value, ok := strings.CutPrefix(lines.Text(), "formd_network_received_bytes_total "); ok {
			return strconv.ParseFloat(value, 64)
		}
	}
	return 0, errors.Join(lines.Err(), errors.New("formd has no metric formd_network_received_bytes_total"))
}

func freePort() (string, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", err
	}
	return l.Addr().String(), l.Close()
}
