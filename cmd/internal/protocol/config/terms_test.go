package config

import (
	"strings"
	"testing"

	"github.com/formthefog/formation/crdt/stmt"
)

func TestALimitPerOwnerNamesAnyOfFourResources(t *testing.T) {
	for text, want := range map[string]stmt.Quota{
		"":                                     {},
		"memory=4G":                            {Memory: 4 << 30},
		"replicas=2, cpus=4,memory=1G,disk=9G": {Replicas: 2, CPUs: 4, Memory: 1 << 30, Disk: 9 << 30},
	} {
		if got, err := ParseShare(text); got != want || err != nil {
			t.Errorf("%q: %+v, %v", text, got, err)
		}
	}
}

func TestMistakesInAnOperatorsTermsNameTheirKey(t *testing.T) {
	for _, line := range []string{
		`max-per-owner = "4G"`, `max-per-owner = "memory=4"`, `max-per-owner = "replicas=0"`, `max-per-owner = "cpus=1,cpus=2"`,
		`reserve-cpus = -1`, `reserve-memory = "4"`, `contact = "a\u001b[2Jb"`, `contact = "` + strings.Repeat("x", 121) + `"`,
	} {
		c, err := Parse([]byte(line), Default(Env{Root: true}))
		if err == nil {
			err = c.Validate()
		}
		if key, _, _ := strings.Cut(line, " "); err == nil || !strings.Contains(err.Error(), key+": ") {
			t.Errorf("%s: %v", line, err)
		}
	}
}

func FuzzParseShare(f *testing.F) {
	f.Add("replicas=2,cpus=4,memory=1G,disk=9G")
	f.Fuzz(func(t *testing.T, text string) {
		if q, err := ParseShare(text); err == nil && (q.Replicas < 0 || q.CPUs < 0 || max(q.Memory, q.Disk) > 1<<50) {
			t.Errorf("%q: %+v", text, q)
		}
	})
}
