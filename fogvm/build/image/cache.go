package image

import (
	"bytes"
	"crypto/sha256"
	"encoding/gob"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"github.com/formthefog/formation/internal/whole"
	"github.com/formthefog/formation/store/rootnode"
)

// The files of the cache are named after their keys:
//
//	name ARCH REFERENCE   a record of the image that a tag or a digest resolved to
//	stack DIFFID...       a record of an image's converted layers
//	layer HASH            a record of the layer that a diff was converted to
//	listing DIFFID        the entries of a source layer, from which diffs are computed
//	blob DIGEST           a layer as it was downloaded by a pull that then failed
//
// Except for blobs, each file starts with the SHA-256 of the rest. The rest is gob, as file names
// need not be UTF-8.

// cacheVersion must change whenever a layer would be converted differently.
const cacheVersion = 3

// abandonedAfter is the age at which a temporary file must be from a killed process.
const abandonedAfter = time.Hour

var cacheFile = regexp.MustCompile(`^(name|stack|layer|listing|blob)-[0-9a-f]{64}$`)
var tempFile = regexp.MustCompile(`^\.(import|[a-z]+-[0-9a-f]{64})-[0-9]+$`)

// cacheRecord is valid as long as the store has all its layers.
type cacheRecord struct {
	Layers  []rootnode.Entry
	Sources []string // diff IDs of the listings that lead to the layers
	Digest  string   // only in name records: of the manifest or index
	Config  []byte   // only in name records
}

func (im *Importer) cachePath(key string) string {
	kind, _, _ := strings.Cut(key, " ")
	return filepath.Join(im.CacheDir, fmt.Sprintf("%s-%x", kind, sha256.Sum256(fmt.Appendln(nil, cacheVersion, key))))
}

func (im *Importer) createTemp() (*os.File, error) {
	if err := os.MkdirAll(im.CacheDir, 0o700); err != nil {
		return nil, err
	}
	return os.CreateTemp(im.CacheDir, ".import-*")
}

// readCache treats a file that is unreadable or damaged as missing.
func (im *Importer) readCache(key string, value any) bool {
	return decodeCacheFile(im.cachePath(key), value)
}

func decodeCacheFile(path string, value any) bool {
	data, err := os.ReadFile(path)
	if err != nil || len(data) < sha256.Size || sha256.Sum256(data[sha256.Size:]) != [sha256.Size]byte(data) {
		return false
	}
	return gob.NewDecoder(bytes.NewReader(data[sha256.Size:])).Decode(value) == nil
}

func (im *Importer) writeCache(key string, value any) error {
	var data bytes.Buffer
	if err := errors.Join(gob.NewEncoder(&data).Encode(value), os.MkdirAll(im.CacheDir, 0o700)); err != nil {
		return err
	}
	sum := sha256.Sum256(data.Bytes())
	return whole.Write(im.cachePath(key), append(sum[:], data.Bytes()...), 0o600)
}

func (im *Importer) loadRecord(key string) (r cacheRecord, ok bool) {
	ok = im.readCache(key, &r) && im.hasLayers(r.Layers)
	return r, ok
}

func (im *Importer) hasLayers(layers []rootnode.Entry) bool {
	for _, e := range layers {
		if _, err := im.Store.Path(e); err != nil {
			return false
		}
	}
	return true
}

// Prune removes the cache files for layers that the store no longer has and those of failed pulls, and
// returns their size in bytes. Call it after the store's garbage collection. It is safe during
// an import.
func (im *Importer) Prune() (freed int64, err error) {
	needed := map[string]bool{}
	records, err := im.removeCacheFiles(func(path string, info fs.FileInfo) bool {
		if !cacheFile.MatchString(info.Name()) || strings.HasPrefix(info.Name(), "listing") {
			return isAbandoned(path, info)
		}
		var r cacheRecord
		if isKeptLayer(info) || !decodeCacheFile(path, &r) || !im.hasLayers(r.Layers) {
			return true
		}
		for _, diffID := range r.Sources {
			needed[im.cachePath("listing "+diffID)] = true
		}
		return false
	})
	if err != nil {
		return records, err
	}
	listings, err := im.removeCacheFiles(func(path string, info fs.FileInfo) bool {
		return cacheFile.MatchString(info.Name()) && strings.HasPrefix(info.Name(), "listing") && !needed[path]
	})
	return records + listings, err
}

func isAbandoned(_ string, info fs.FileInfo) bool {
	age := time.Since(info.ModTime())
	return tempFile.MatchString(info.Name()) && age > abandonedAfter || isKeptLayer(info) && age > keptFor
}

func (im *Importer) removeCacheFiles(unwanted func(path string, info fs.FileInfo) bool) (freed int64, err error) {
	files, err := os.ReadDir(im.CacheDir)
	if err != nil {
		return 0, ignoreMissing(err)
	}
	for _, f := range files {
		path := filepath.Join(im.CacheDir, f.Name())
		info, err := f.Info()
		if err == nil && unwanted(path, info) {
			if err = os.Remove(path); err == nil {
				freed += info.Size()
			}
		}
		if ignoreMissing(err) != nil {
			return freed, err
		}
	}
	return freed, nil
}
