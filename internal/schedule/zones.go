package schedule

import (
	"archive/zip"
	_ "embed"
	"fmt"
	"io/fs"
	"path"
	"strings"
	"sync"
	"time"
)

// zoneFiles is the IANA time zone database, which is in the public domain, as Go distributes it.
// Package time/tzdata would prefer the host's files, and two nodes could then disagree about a time.
//
//go:generate install -m 644 $GOROOT/lib/time/zoneinfo.zip zoneinfo.zip
//go:embed zoneinfo.zip
var zoneFiles string

var openZones = sync.OnceValues(func() (*zip.Reader, error) {
	return zip.NewReader(strings.NewReader(zoneFiles), int64(len(zoneFiles)))
})

// LoadZone returns the time zone with an IANA name, such as Europe/Berlin. "" means UTC.
func LoadZone(name string) (*time.Location, error) {
	if name == "" {
		return time.UTC, nil
	}
	zones, err := openZones()
	if err != nil {
		return nil, fmt.Errorf("read the time zones: %w", err)
	}
	if data, err := fs.ReadFile(zones, name); err == nil {
		return time.LoadLocationFromTZData(name, data)
	}
	city := strings.ReplaceAll(path.Base(name), " ", "_")
	for _, f := range zones.File {
		if strings.EqualFold(path.Base(f.Name), city) {
			return nil, fmt.Errorf("%.80q is not a time zone; did you mean %s?", name, f.Name)
		}
	}
	return nil, fmt.Errorf("%.80q is not a time zone; use a name such as Europe/Berlin or America/New_York", name)
}
