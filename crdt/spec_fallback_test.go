package crdt

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

const fallbackPack = "bafyreiga2o5b2veasi7upx4pb7ilozfu3vchetin6gqavqbi3ea64jpaum"

func TestSignedFallbackGivesThePreviousReleaseBack(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		words := rapid.SampledFrom([]string{"a", "b", "c"})
		release := rapid.Custom(func(t *rapid.T) appspec.Spec {
			return appspec.Spec{
				Name: "web", SSHKeys: rapid.SliceOf(words).Draw(t, "keys"),
				Pack: fallbackPack, Disk: words.Draw(t, "disk"), VCPU: rapid.IntRange(0, 2).Draw(t, "cpus"),
				Expose:  rapid.SliceOf(words).Draw(t, "ports"),
				Restart: rapid.Uint64Max(2).Draw(t, "restart"),
				Env:     rapid.MapOf(words, rapid.SampledFrom([]string{"", "x"})).Draw(t, "env"),
			}
		})
		before, after := release.Draw(t, "before"), release.Draw(t, "after")
		err := after.SetFallback(&before, []appspec.FormerSecret{{Name: "NEW"}, {Name: "OLD", Env: true, Sum: make([]byte, 32)}}, time.Minute)
		after.Fallback.AllowsConflicts = rapid.Bool().Draw(t, "conflicts")
		ops, opsErr := after.OpsFrom(&appspec.Spec{})
		if err != nil || opsErr != nil {
			t.Fatal(err, opsErr)
		}
		var read appspec.Spec
		read.SetValues(ops)
		previous, ok := read.Previous()
		if !ok || previous.ReleaseID() != before.ReleaseID() || fmt.Sprint(read.Fallback) != fmt.Sprint(after.Fallback) {
			t.Fatalf("got %+v, want %+v", previous, before)
		}
		if read.Replicas++; !read.HasFallback() {
			t.Fatal("scaling has ended the fallback")
		}
		if read.Restart++; read.HasFallback() {
			t.Fatal("the fallback belongs to another release")
		}
	})
}

func TestFallbackHasTheKeyConflictsOnlyIfItAllowsThem(t *testing.T) {
	for _, allows := range []bool{false, true} {
		if raw, err := stmt.Marshal(appspec.Fallback{AllowsConflicts: allows}); err != nil || strings.Contains(string(raw), "\x69conflicts\xf5") != allows {
			t.Errorf("with AllowsConflicts %v, the fallback is %q: %v", allows, raw, err)
		}
	}
}

func TestFallbackOverTheLimitsIsRefused(t *testing.T) {
	var s appspec.Spec
	large := appspec.Spec{Pack: fallbackPack, Env: map[string]string{"A": strings.Repeat("x", appspec.MaxValue)}}
	if err := s.SetFallback(&large, nil, time.Minute); !errors.Is(err, stmt.ErrInvalid) || s.HasFallback() {
		t.Errorf("a fallback that is too large: %v", err)
	}
	for _, f := range []appspec.Fallback{{VCPU: appspec.MaxVCPU + 1}, {
		Disk: "../x",
	}, {Secrets: []appspec.FormerSecret{{Name: "A", Sum: []byte{1}}}}} {
		f.From, f.For, f.Seconds, f.Pack = 1, s.ReleaseID(), 1, fallbackPack
		raw, err := stmt.Marshal(f)
		s.SetValue("fallback", raw)
		if err != nil || s.HasFallback() {
			t.Errorf("%+v was read: %v", f, err)
		}
	}
}

func TestClaimWithAnUndoneReleaseFits(t *testing.T) {
	long := strings.Repeat("x", 500)
	c := Claim{Instance: strings.Repeat("a", 32), Owner: stmt.Key{1}, Generation: MaxGeneration, SpecGeneration: MaxGeneration, Phase: ClaimLaunching, Reason: long,
		Pack: fallbackPack, Address: "10.128.100.100", Address6: long[:39], MeshKey: long[:44], SSHHostKey: long[:80], Endpoint: long[:47], Accel: "kvm",
		StartedAt: 1 << 40, ReadyAt: 1 << 40, Release: ReleaseState{Trial: MaxGeneration, Undone: long, Conflict: true, Left: MaxGeneration, Restored: MaxGeneration, CrashLoop: true, NextKey: long[:44], StartedBeside: true},
		Home: Home{Node: stmt.Key{2}, Address: "10.128.100.100", Address6: long[:39]}, Follows: true, Written: codes.WrittenAtStartUp}
	body, err := EncodeClaim(c, false)
	if err != nil {
		t.Fatal(err)
	}
	read, err := decodeClaim(&stmt.Statement{Body: body})
	if c.Release.Undone = long[:MaxUndone-len("…")] + "…"; err != nil || read.toClaim(rec{}).Release != c.Release {
		t.Errorf("%+v, %v", read, err)
	}
}
