package nodes

import (
	"strconv"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
)

// flags reads fields as form reads its flags, and keeps the first error. An empty field gives nil.
type flags struct{ err error }

func parseFlag[T any](f *flags, name, text string, parse func(string) (T, error)) *T {
	if text = strings.TrimSpace(text); text == "" || f.err != nil {
		return nil
	}
	value, err := parse(text)
	if err != nil {
		f.err = usererr.Errorf(api.ExitUsage, "--%s: %w", name, err)
	}
	return &value
}

func (f *flags) text(text string) *string {
	return parseFlag(f, "", text, func(s string) (string, error) { return s, nil })
}

func (f *flags) count(name, text string, least int) *int {
	return parseFlag(f, name, text, func(s string) (int, error) {
		n, err := strconv.ParseInt(s, 0, 0) // the same bases as in a flag
		if err != nil || int(n) < least {
			return 0, usererr.Errorf(api.ExitUsage, "%q is not a whole number of at least %d", s, least)
		}
		return int(n), nil
	})
}

func (f *flags) size(name, text string) *uint64 { return parseFlag(f, name, text, phrase.ParseSize) }

func (f *flags) sizeLimit(name, text string) *uint64 {
	return parseFlag(f, name, text, phrase.ParseSizeLimit)
}

func (f *flags) duration(name, text string) *time.Duration {
	return parseFlag(f, name, text, time.ParseDuration)
}

func orZero[T any](p *T) (value T) {
	if p != nil {
		value = *p
	}
	return value
}

// Limits has the --max flags. An empty one is not given.
type Limits struct {
	Instances string `json:"instances"`
	Replicas  string `json:"replicas"`
	CPUs      string `json:"cpus"`
	Memory    string `json:"memory"`
	Disk      string `json:"disk"`
}

func (f *flags) limits(l Limits) admin.QuotaChange {
	return admin.QuotaChange{
		Instances: f.count("max-instances", l.Instances, 0), Replicas: f.count("max-replicas", l.Replicas, 0), CPUs: f.count("max-cpus", l.CPUs, 0),
		Memory: f.sizeLimit("max-memory", l.Memory), Disk: f.sizeLimit("max-disk", l.Disk),
	}
}
