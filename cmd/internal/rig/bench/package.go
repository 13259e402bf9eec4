package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
)

// benchPackage ships an app, and then the same app with one more Debian package. It compares the
// bytes that the node receives over all protocols with the size of the package's layer.
func benchPackage(ctx context.Context, e *env) (map[string]float64, error) {
	d, err := startFormd(ctx, e, filepath.Join(e.Dir, "node"), "--vm-driver", "fake", "--accept", "any")
	if err != nil {
		return nil, err
	}
	e.atEnd(d.terminate)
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
	before, err := d.traffic(ctx, "received")
	if err != nil {
		return nil, err
	}
	id, err := ship("tree", "redis-server")
	if err != nil {
		return nil, err
	}
	after, err := d.traffic(ctx, "received")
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
