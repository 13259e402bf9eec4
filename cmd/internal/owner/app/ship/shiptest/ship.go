// Package shiptest gives tests shipped instances on the node of package clienttest.
//
// Its functions fail the test on an error.
package shiptest

import (
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
)

// Plan returns the plan of a request.
func Plan(t *testing.T, c *client.Client, r ship.Request) *ship.Plan {
	t.Helper()
	p, err := ship.NewPlan(t.Context(), c, r)
	must(t, err)
	return p
}

// Apply plans and signs a request, and returns the instance's ID.
func Apply(t *testing.T, c *client.Client, r ship.Request) string {
	t.Helper()
	done, err := ship.Apply(t.Context(), c, Plan(t, c, r))
	must(t, err)
	return done.ID
}
