package disks

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/formthefog/formation/internal/durable"
)

// draftedVM wants a draft of its volumes, and leaves the request after the draft to a function.
type draftedVM func(CopyRequest) (Copy, error)

func (then draftedVM) CopyVolumes(_ context.Context, r CopyRequest) (Copy, error) {
	if r.OffersDraft {
		return Copy{WantsDraft: true, Whole: true}, nil
	}
	return then(r)
}

func TestCheckpointHasTheMomentOfTheCopyAfterItsDraft(t *testing.T) {
	for name, tt := range map[string]struct{ before, drafted, meanwhile string }{
		"nothing is written meanwhile":      {"old", "new", ""},
		"the guest overwrites the draft":    {"old", "new", "end"},
		"the guest restores an older block": {"old", "new", "old"},
		"only the copy has a change":        {"old", "old", "new"},
	} {
		t.Run(name, func(t *testing.T) {
			c := newChain(t)
			c.take(t, tt.before)
			c.write(t, tt.drafted)
			want := tt.drafted
			vm := draftedVM(func(r CopyRequest) (Copy, error) {
				if r.Since != r.Mark {
					t.Errorf("the copy starts at %q, and the draft at %q", r.Since, r.Mark)
				}
				if tt.meanwhile == "" {
					return Copy{Unchanged: true}, nil
				}
				want = tt.meanwhile
				c.write(t, want)
				return Copy{Raw: true}, durable.CopyFile(filepath.Join(c.s.VolumesOf("web-0"), r.Name), c.file)
			})
			c.host.change("web-0", func(r *Replica) { r.VM = vm })

			made, err := c.s.takeCheckpoint(t.Context(), Checkpoint{VM: "web-0", Name: "drafted", Auto: AutoRelease}, copyVolumes)

			must(t, err)
			c.has["drafted"] = want
			if !made {
				t.Fatal("the earlier checkpoint stands in for the new one")
			}
			if fault := wrong(t, c.s.dir, c.has); fault != "" {
				t.Error(fault)
			}
		})
	}
}

func TestChangesInADraftAloneNeedANewCheckpoint(t *testing.T) {
	c := newChain(t)
	asleep := draftedVM(func(CopyRequest) (Copy, error) { return Copy{Unchanged: true}, nil })
	c.host.change("web-0", func(r *Replica) { r.VM = asleep })
	for _, step := range []struct{ name, content string }{{"first", "old"}, {"needless", "old"}, {"changed", "new"}} {
		c.write(t, step.content)
		_, err := c.s.takeCheckpoint(t.Context(), Checkpoint{VM: "web-0", Name: step.name, Auto: AutoRelease}, copyVolumes)
		must(t, err)
	}
	if have := names(t, c.s, "web-0"); !slices.Equal(have, []string{"first", "changed"}) {
		t.Errorf("the checkpoints are %v", have)
	}
}

func TestFailedCopyLeavesNoDraft(t *testing.T) {
	c := newChain(t)
	c.write(t, "torn")
	c.host.change("web-0", func(r *Replica) { r.VM = draftedVM(func(CopyRequest) (Copy, error) { return Copy{}, os.ErrClosed }) })
	if err := c.s.TakeCheckpoint(t.Context(), "web-0", "failed", ""); err == nil || len(names(t, c.s, "web-0")) > 0 {
		t.Errorf("the checkpoints are %v, and the error is %v", names(t, c.s, "web-0"), err)
	}
}
