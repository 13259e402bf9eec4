//go:build e2e

package main

import "testing"

func TestE2EConsoleOverview(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 1, "--vm-driver", "fake")
	me := f.as(f.nodes[0])
	me.setUp()
	b := me.openConsole(t, t.TempDir())
	b.See("Overview")
	b.review("overview-empty")
}
