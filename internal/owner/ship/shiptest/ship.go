// Package shiptest gives tests shipped instances on the node of package clienttest.
//
// Its functions fail the test on an error.
package shiptest

import (
	"testing"

	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/owner/ship"
)

func Plan(t *testing.T, c *client.Client, r ship.Request) *ship.Plan {
	t.Helper()
	p, err := ship.NewPlan(t.Context(), c, r)
	must(t, err)
	return p
}

func Apply(t *testing.T, c *client.Client, r ship.Request) string {
	t.Helper()
	done, err := ship.Apply(t.Context(), c, Plan(t, c, r))
	must(t, err)
	return done.ID
}
