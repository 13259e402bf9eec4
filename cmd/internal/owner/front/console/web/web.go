// Package web has the files of the console's page, embedded in the program.
//
// Guarantees: the files in static/lib are exactly those that libraries.json names, with their
// hashes and licences. esbuild makes static/bundle from src. The result is committed, so
// building form needs no npm; make check fails if it is out of date.
package web

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"crypto/sha256"
	"embed"
	"encoding/base64"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/http"
	"path"
	"slices"
	"strings"
	"sync"
)

//go:embed static
var static embed.FS

// contentTypes does not ask the system, whose table may name a type that browsers refuse for modules.
var contentTypes = map[string]string{
	".html": "text/html; charset=utf-8", ".css": "text/css; charset=utf-8", ".svg": "image/svg+xml", ".txt": "text/plain; charset=utf-8",
	".js": "text/javascript; charset=utf-8", ".mjs": "text/javascript; charset=utf-8",
}

// Files serves the page's files.
type Files struct {
	byPath        map[string]file
	importMapHash string
}

type file struct {
	contentType string
	plain       []byte
	compressed  func() ([]byte, error)
}

// Load reads the embedded files.
func Load() (*Files, error) {
	plain := map[string][]byte{}
	err := fs.WalkDir(static, "static", func(name string, d fs.DirEntry, err error) error {
		if err == nil && !d.IsDir() {
			plain[strings.TrimSuffix(strings.TrimPrefix(name, "static"), "index.html")], err = static.ReadFile(name)
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	_, rest, _ := bytes.Cut(plain["/"], []byte(`<script type="importmap">`))
	imports, _, found := bytes.Cut(rest, []byte("</script>"))
	if !found {
		return nil, errors.New("the console's page has no import map")
	}
	sum := sha256.Sum256(bytes.ReplaceAll(imports, []byte("\r\n"), []byte("\n"))) // as a browser reads it
	f := &Files{byPath: map[string]file{}, importMapHash: "sha256-" + base64.StdEncoding.EncodeToString(sum[:])}
	for name, b := range plain {
		contentType, known := contentTypes[cmp.Or(path.Ext(name), ".html")]
		if !known {
			return nil, fmt.Errorf("the console's file %s has no content type", name)
		}
		f.byPath[name] = file{contentType, b, sync.OnceValues(func() ([]byte, error) { return compress(b) })}
	}
	return f, nil
}

func compress(b []byte) ([]byte, error) {
	var out bytes.Buffer
	w := gzip.NewWriter(&out)
	_, err := w.Write(b)
	err = errors.Join(err, w.Close())
	return out.Bytes(), err
}

// Paths returns the URL paths of all files, sorted.
func (f *Files) Paths() []string { return slices.Sorted(maps.Keys(f.byPath)) }

// ImportMapHash identifies the page's only inline script for a content security policy.
func (f *Files) ImportMapHash() string { return f.importMapHash }

func (f *Files) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	found, exists := f.byPath[r.URL.Path]
	if !exists {
		http.NotFound(w, r)
		return
	}
	body := found.plain
	if strings.Contains(r.Header.Get("Accept-Encoding"), "gzip") {
		var err error
		if body, err = found.compressed(); err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		w.Header().Set("Content-Encoding", "gzip")
	}
	w.Header().Set("Content-Type", found.contentType)
	_, _ = w.Write(body) // an error means that the browser is gone
}
