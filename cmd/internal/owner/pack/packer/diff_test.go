package packer

import (
	"fmt"
	"testing"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/store/rootnode"
)

func TestPasswordHashesAreRedacted(t *testing.T) {
	p := &rootnode.Root{Salt: []byte("salt"), Run: rootnode.RunConfig{Users: []rootnode.User{{Name: "a", PasswordHash: "$6$x"}, {Name: "b"}}}}
	h := Redact(p)
	if h.Salt != nil || h.Run.Users[0].PasswordHash != "[redacted]" || h.Run.Users[1].PasswordHash != "" {
		t.Errorf("Redact returned %+v", h)
	}
	if p.Run.Users[0].PasswordHash != "$6$x" || p.Salt == nil {
		t.Error("Redact modified the original pack")
	}
}

func TestDiffPacks(t *testing.T) {
	x := &rootnode.Root{Name: "a", Run: rootnode.RunConfig{VCPU: 1, Entrypoint: []string{"a b"}}}
	y := &rootnode.Root{Name: "a", Run: rootnode.RunConfig{VCPU: 2, Entrypoint: []string{"a", "b"}}}
	d := DiffRoots(cid.Undef, cid.Undef, x, y)
	if got := fmt.Sprint(d.Fields); got != `[{vcpu 1 2 1 2} {entrypoint "a b" "a" "b" "a b" "a" "b"}]` {
		t.Errorf("fields %s", got)
	}
	if d := DiffRoots(cid.Undef, cid.Undef, x, x); len(d.Fields)+len(d.Added)+len(d.Removed) > 0 {
		t.Errorf("a pack differs from itself: %+v", d)
	}
}

func TestADiffDescribesListsForPeopleAndKeepsTheirReleasedForm(t *testing.T) {
	to := &rootnode.Root{Run: rootnode.RunConfig{
		Env:    []rootnode.EnvVar{{Scope: "system", Key: "A", Value: "x y"}, {Scope: "user:ann", Key: "B"}},
		Expose: []rootnode.Port{{Port: 80, Proto: "tcp", Public: true}, {Port: 53, Proto: "udp"}},
		Health: &rootnode.Health{Kind: "http", Port: 80, Path: "/up", Interval: 5000},
		Users:  []rootnode.User{{Name: "ann", Sudo: true, PasswordHash: "$6$secret"}},
	}}
	want := map[string]string{
		"env": `A="x y", B="" (user:ann)`, "expose": "80/tcp (public), 53/udp", "health": "http :80/up (every 5s)", "users": "ann (sudo, a password)",
	}
	fields := DiffRoots(cid.Undef, cid.Undef, &rootnode.Root{}, to).Fields
	for _, f := range fields {
		if f.FromText != "" || f.ToText != want[f.Field] || f.Field == "env" && f.To != "[{system A x y} {user:ann B }]" {
			t.Errorf("got %+v, want %s", f, want[f.Field])
		}
	}
	if len(fields) != len(want) {
		t.Errorf("the fields are %v", fields)
	}
}
