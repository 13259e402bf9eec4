package main

import (
	"encoding/json"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/data/rollback"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/release"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/testing/imagetest"
	"github.com/formthefog/formation/store/rootnode"
)

func (h *dataHome) history() (steps []rollback.HistoryEntry) {
	must(h.t, json.Unmarshal([]byte(h.succeeds("manage", "history", "web", "--json")), &steps))
	return steps
}

// otherCommit returns a pack that another device has committed on the first one.
func (h *dataHome) otherCommit() string {
	w, parent := h.shelf(), cid.MustParse(h.pack)
	defer w.close()
	return w.pack("two", "b", func(r *rootnode.Root) { r.Parent = &parent })
}

func TestTwoCommitsAtOnceAreBothKept(t *testing.T) {
	skipUnlessCanCommit(t)
	for _, when := range []string{"before this one begins", "while this one reads", "after this one is signed"} {
		t.Run("the other is signed "+when, func(t *testing.T) {
			h := newDataHome(t, "--replicas", "2")
			h.daemon.disks = []api.Disk{{Slot: 1, Name: "first", State: api.DiskInUse, Pack: h.pack, HasData: true}}
			other := h.otherCommit()
			sign := func() { h.change(h.named("web").ID, func(s *appspec.Spec) { s.Pack = other }) }
			switch when {
			case "before this one begins":
				sign()
			case "while this one reads":
				h.whenRead = sign
			default:
				asked := 0
				h.daemon.status = func(_ *crdt.View, s appspec.Spec) (string, string) {
					if s.Pack != h.pack {
						if asked++; asked == 2 { // form is waiting for the replicas
							sign()
						}
					}
					return api.StatusPending, ""
				}
			}
			code, out, talk := h.form("commit", "web/1", "--timeout", "1m")
			mine := strings.TrimSpace(out)
			pick := "update web " + mine
			if code != api.ExitFailed || !strings.Contains(talk, "another commit") || !strings.Contains(talk, pick) {
				t.Fatalf("exit %d: %s%s", code, out, talk)
			}
			shows := func(running, kept string) {
				t.Helper()
				if s := h.history(); len(s) != 2 || s[0].Pack != running || len(s[1].Others) != 1 || s[1].Others[0].Pack != kept {
					t.Errorf("want %s running and %s kept: %+v", running, kept, s)
				}
			}
			shows(other, mine)
			h.succeeds(strings.Fields(pick)...)
			shows(mine, other)
		})
	}
}

func TestCommitAndItsRollbacksKeepTheDisk(t *testing.T) {
	skipUnlessCanCommit(t)
	h := newDataHome(t)
	disk := release.DiskOf(h.named("web"))
	h.daemon.disks = []api.Disk{{Name: disk, State: api.DiskInUse, HasData: true}}
	for _, undo := range [][]string{{"rollback", "web"}, {"disk", "rollback", "web"}} {
		committed := strings.TrimSpace(h.succeeds("commit", "web"))
		w := h.shelf()
		image := imagetest.Must(w.s.Path(imagetest.Must(w.s.Pack(t.Context(), cid.MustParse(committed))).Layers[0]))
		w.close()
		if s := h.named("web"); s.Pack != committed || release.DiskOf(s) != disk {
			t.Fatalf("after the commit, web has the pack %s and the disk %s, want %s and %s", s.Pack, release.DiskOf(s), committed, disk)
		}
		if want := guestwire.NoteOwnLayerCommand(filepath.Base(image)); len(h.noted) == 0 || !slices.Equal(h.noted[len(h.noted)-1], want) {
			t.Errorf("the guest has run %q, want %q", h.noted, want)
		}
		if code, _, talk := h.form("commit", "web"); code != api.ExitFailed || !strings.Contains(talk, "nothing has changed") {
			t.Errorf("a second commit of the same files: exit %d: %s", code, talk)
		}
		must(t, h.daemon.SetNode(t.Context(), crdt.Node{Addrs: h.daemon.addrs, Holds: []string{h.pack, committed}}))
		code, _, talk := h.form(undo...)
		if s := h.named("web"); code != api.ExitOK || s.Pack != h.pack || release.DiskOf(s) != disk || !strings.Contains(talk, "keeps them as its data") {
			t.Fatalf("form %s: exit %d, with the disk %s: %s", undo, code, release.DiskOf(s), talk)
		}
	}
}

func TestCommitRefusesToHideItsFilesBehindTheDataOfAnotherReplica(t *testing.T) {
	skipUnlessCanCommit(t)
	h := newDataHome(t, "--replicas", "2")
	h.daemon.claims = func(s appspec.Spec) (claims []crdt.Claim) {
		for slot := range 2 {
			claims = append(claims, crdt.Claim{Node: stmt.KeyOf(testKey(9)), Slot: slot, Pack: s.Pack, SpecGeneration: s.Generation,
				Phase: crdt.ClaimRunning, Ready: true, StartedAt: 1, Written: codes.WrittenData})
		}
		return claims
	}
	h.data = map[int]string{0: "/one", 1: "/two"}
	for _, command := range []string{"commit web/0 --dry-run", "commit web/0"} {
		code, _, talk := h.form(strings.Fields(command)...)
		if code != api.ExitFailed || !strings.Contains(talk, `web/1: the app has written to "/two"`) || !strings.Contains(talk, "form commit web/0 --keep-disk") || h.named("web").Pack != h.pack {
			t.Fatalf("form %s: exit %d: %s", command, code, talk)
		}
	}
	h.succeeds("commit", "web/0", "--keep-disk")
	if !h.named("web").Fallback.AllowsConflicts {
		t.Error("the new guests would refuse the commit")
	}
}

func TestCommitOfAReplacedReplicaNamesItsDisk(t *testing.T) {
	skipUnlessCanCommit(t)
	h := newDataHome(t)
	other := h.otherCommit()
	h.whenRead = func() {
		h.change(h.named("web").ID, func(s *appspec.Spec) { s.Pack = other })
		h.cut(1)
	}
	if code, _, talk := h.form("commit", "web"); code == api.ExitOK || !strings.Contains(talk, "form disk restore web") || h.named("web").Pack != other {
		t.Errorf("exit %d: %s", code, talk)
	}
}

// No replica has set its disk aside yet, and an older disk exists.
func TestFailedCommitReturnsToWhatItReplaced(t *testing.T) {
	skipUnlessCanCommit(t)
	h := newDataHome(t, "--replicas", "2")
	h.daemon.disks = []api.Disk{{Name: "older", State: api.DiskAside, Pack: h.pack}}
	h.daemon.status = func(_ *crdt.View, s appspec.Spec) (string, string) {
		if s.Pack != h.pack {
			return api.StatusFailure, "it does not boot"
		}
		return api.StatusSuccess, ""
	}
	before := h.named("web")
	code, _, talk := h.form("commit", "web/0")
	if s := h.named("web"); code != api.ExitFailed || !strings.Contains(talk, "the committed pack does not run") || s.Pack != h.pack || release.DiskOf(s) != release.DiskOf(before) || s.Replicas != 2 {
		t.Errorf("exit %d: %s\n%+v", code, talk, s)
	}
}

// A network cut leaves no pack with only some of the changes, and the instance keeps a complete
// pack.
func TestCommitSurvivesACutAtEachStep(t *testing.T) {
	skipUnlessCanCommit(t)
	layers := map[string]bool{}
	atEachCut(t, "commit web", func(*dataHome) {}, func(h *dataHome) {
		if h.named("web").Pack == h.pack {
			h.succeeds("commit", "web", "-m", "again")
		}
		h.hasRows("web", 5)
		steps := h.history()
		if len(steps) != 2 {
			h.t.Fatalf("history: %+v", steps)
		}
		w := h.shelf()
		defer w.close()
		for _, s := range append(steps[1].Others, steps[0]) {
			root, err := w.s.Pack(h.t.Context(), cid.MustParse(s.Pack))
			must(h.t, err)
			if layers[string(root.Layers[0].Files)] = true; len(layers) != 1 {
				h.t.Errorf("pack %s has other files than the other commits", s.Pack)
			}
		}
	})
}
