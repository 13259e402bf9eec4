package api

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
)

func TestOnlyTheOwnerListsDisks(t *testing.T) {
	since := time.Unix(1e9, 0).UTC()
	for name, tc := range map[string]struct {
		caller Caller
		exit   int
	}{
		"the owner":                     {Caller{Peer: "p", Owner: stmt.KeyOf(key(1))}, ExitOK},
		"another owner":                 {Caller{Peer: "p", Owner: stmt.KeyOf(key(2))}, ExitNotAllowed},
		"a member":                      {Caller{Peer: "p"}, ExitNotAllowed},
		"the unix socket":               {Caller{Local: true}, ExitNotAllowed},
		"anybody, over the web address": {Caller{}, ExitNotAllowed},
	} {
		f, c, _ := serve(t, tc.caller)
		_, id := f.create(key(1))
		f.disks = map[string][]Disk{id: {{Slot: 1, Name: "data", State: DiskAside, Bytes: 5 << 30, Since: &since}}}
		list, err := c.Disks(context.Background(), id)
		var p *Problem
		switch {
		case tc.exit != ExitOK && (!errors.As(err, &p) || p.Exit != tc.exit):
			t.Errorf("%s: %v, %v; want exit %d", name, list, err, tc.exit)
		case tc.exit == ExitOK && (err != nil || len(list) != 1 || list[0].Name != "data" || !list[0].Since.Equal(since) || list[0].Until != nil):
			t.Errorf("%s: %+v, %v", name, list, err)
		}
		if tc.exit == ExitOK {
			if _, err := c.Disks(context.Background(), "nope"); !errors.As(err, &p) || p.Exit != ExitNotFound {
				t.Errorf("Disks of an unknown instance: %v, want not found", err)
			}
		}
	}
}
