package main

import (
	"testing"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/internal/testing/imagetest"
	"github.com/formthefog/formation/store/rootnode"
)

// addCommit gives an instance a pack with one more layer, as form commit does.
func (h *home) addCommit(id, message string) string {
	parent, w := cid.MustParse(h.spec(id).Pack), h.shelf()
	root := *imagetest.Must(w.s.Pack(h.t.Context(), parent))
	root.Layers, root.Parent, root.Message = append([]rootnode.Entry{w.image("layer", message)}, root.Layers...), &parent, message
	commit := imagetest.Must(w.s.PutPack(h.t.Context(), root, h.owner)).String()
	w.close()
	h.change(id, func(s *appspec.Spec) { s.Pack = commit })
	return commit
}

func TestAShipKeepsCommitsOrRefuses(t *testing.T) {
	u := newShipper(t, imagetest.NewRegistry())
	u.push("acme/web:1", "1")
	u.push("acme/web:2", "2")
	u.wantMessage("ship acme/web:1", api.ExitOK)
	first := u.daemon.View().Instances()[0]
	committed := u.addCommit(first.ID, "hotfix")

	u.wantMessage("ship acme/web:1", api.ExitOK, "keeps what was committed")
	u.wantMessage("ship acme/web:2", api.ExitFailed, `would discard 1 commit of web ("hotfix")`, "nothing was changed", "--drop-commits")
	if got := u.spec(first.ID).Pack; got != committed {
		t.Fatalf("web runs %s, want the commit %s", got, committed)
	}
	u.wantMessage("ship acme/web:1 --memory 1G", api.ExitOK, "keeps what was committed")
	if got := u.packOf(first.ID); got.Message != "hotfix" || got.Run.MemoryBytes != 1<<30 {
		t.Fatalf("want the commit with the new memory, got %+v", got)
	}

	for _, word := range []string{"ship acme/web:1 --drop-commits", "ship acme/web:2 --drop-commits", "ship acme/web:2 --new-disk", "update web " + first.Pack + " --reset"} {
		u.change(first.ID, func(s *appspec.Spec) { s.Pack = committed })
		u.wantMessage(word, api.ExitOK, "discards 1 commit", "form update web "+committed)
		if u.packOf(first.ID).Parent != nil {
			t.Errorf("form %s keeps the commit", word)
		}
	}
}
