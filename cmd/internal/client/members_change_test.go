package client

import (
	"testing"

	"github.com/formthefog/formation/cmd/internal/api"
)

// The command that form prints to readmit an owner has the owner's limits as flags.
func TestQuotaArgs(t *testing.T) {
	for want, q := range map[string]api.Quota{
		"": {},
		" --max-instances 3 --max-replicas 10 --max-cpus 4": {Instances: 3, Replicas: 10, CPUs: 4},
		" --max-memory 8G --max-disk 1536M":                 {Memory: 8 << 30, Disk: 1536 << 20},
	} {
		if got := QuotaArgs(q); got != want {
			t.Errorf("%+v: %q, want %q", q, got, want)
		}
	}
}
