package custody_test

import (
	"slices"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/sim"
	"github.com/formthefog/formation/sim/des"
	"github.com/formthefog/formation/sim/live"
)

// The simulator's claim that liars get no key could be false. Only this package's tests can remove a check.
func TestTheSimulatorNoticesAVerifierWithoutOneCheck(t *testing.T) {
	testtier.NeedSlow(t)
	s, err := sim.Find("lying-hosts")
	if err != nil {
		t.Fatal(err)
	}
	p, err := s.Expand(0, 1)
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"hardware", "release", "owner"} {
		t.Run(name, func(t *testing.T) {
			custody.RemoveCheck(t, name)
			r := live.Play(t.Context(), t, p.Until(3*time.Second))
			if !slices.ContainsFunc(r.Bad, func(b des.Broken) bool { return b.Of == live.KeyHidden }) {
				t.Errorf("found only %v", r.Bad)
			}
		})
	}
}
