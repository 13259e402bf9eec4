package packer

import (
	"fmt"
	"testing"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/store"
)

func TestPasswordHashesAreRedacted(t *testing.T) {
	p := &store.Root{Salt: []byte("salt"), Run: store.RunConfig{Users: []store.User{{Name: "a", PasswordHash: "$6$x"}, {Name: "b"}}}}
	h := Redact(p)
	if h.Salt != nil || h.Run.Users[0].PasswordHash != "[redacted]" || h.Run.Users[1].PasswordHash != "" {
		t.Errorf("Redact returned %+v", h)
	}
	if p.Run.Users[0].PasswordHash != "$6$x" || p.Salt == nil {
		t.Error("Redact modified the original pack")
	}
}

func TestDiffPacks(t *testing.T) {
	x := &store.Root{Name: "a", Run: store.RunConfig{VCPU: 1, Entrypoint: []string{"a b"}}}
	y := &store.Root{Name: "a", Run: store.RunConfig{VCPU: 2, Entrypoint: []string{"a", "b"}}}
	d := DiffRoots(cid.Undef, cid.Undef, x, y)
	if got := fmt.Sprint(d.Fields); got != `[{vcpu 1 2} {entrypoint "a b" "a" "b"}]` {
		t.Errorf("fields %s", got)
	}
	if d := DiffRoots(cid.Undef, cid.Undef, x, x); len(d.Fields)+len(d.Added)+len(d.Removed) > 0 {
		t.Errorf("a pack differs from itself: %+v", d)
	}
}
