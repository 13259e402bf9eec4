package main

import (
	"crypto/rand"
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/internal/testing/imagetest"
	"github.com/formthefog/formation/store/rootnode"
	settings "github.com/formthefog/formation/store/run"
)

func (h *dataHome) edit(files map[string]string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.edited = files
}

func TestCommitKeepsCredentialsAndNamesBesideThePack(t *testing.T) {
	skipUnlessCanCommit(t)
	h := newDataHome(t)
	says := func(code int, command string, want ...string) {
		t.Helper()
		got, out, talk := h.form(strings.Fields(command)...)
		for _, text := range want {
			if got != code || !strings.Contains(out+talk, text) {
				t.Fatalf("form %s: exit %d, want %d and %q:\n%s%s", command, got, code, text, out, talk)
			}
		}
	}
	secrets := func() []crdt.Secret { return h.daemon.View().Secrets(h.named("web").ID) }
	edits := map[string]string{"app/.env": "A=tulip", "etc/hostname": "shop\n", "etc/hosts": "127.0.1.1\tweb\n10.1.2.3 legacy\n", "etc/resolv.conf": "nameserver 192.0.2.1\n"}
	h.edit(edits)
	says(api.ExitOK, "commit web --dry-run", "secret  /app/.env", "/etc/hosts", "the edits of /etc/resolv.conf are left out")
	h.edit(map[string]string{"big.p12": string(imagetest.Must(io.ReadAll(io.LimitReader(rand.Reader, 100<<10))))})
	says(api.ExitFailed, "commit web", "/big.p12", "--include")
	if len(secrets()) != 0 || h.named("web").Pack != h.pack {
		t.Fatal("a dry run or a refused commit has changed the instance")
	}

	h.edit(edits)
	says(api.ExitOK, "commit web -m hotfix", "kept out of the pack", "/app/.env")
	committed := h.named("web").Pack
	w := h.shelf()
	run := imagetest.Must(w.s.Pack(t.Context(), cid.MustParse(committed))).Run
	w.close()
	if s := secrets(); len(s) != 1 || s[0].Name != settings.PrivateSecret(run.PrivateFiles, 0) || run.OwnHostname != "shop" || fmt.Sprint(run.Hosts) != "[legacy=10.1.2.3]" {
		t.Fatalf("secrets %+v, settings %+v", s, run.Settings)
	}
	says(api.ExitFailed, "commit web", "nothing has changed", "/etc/resolv.conf")
	says(api.ExitOK, "ship "+committed+" --name other", "other runs without the keys")
	says(api.ExitOK, "manage update web "+h.pack, `discards 1 commit of web ("hotfix")`, "form update web "+committed)
	if _, _, talk := h.form("manage", "update", "web", committed); strings.Contains(talk, "discards") || strings.Contains(talk, "without the keys") {
		t.Errorf("the way back warns: %s", talk)
	}
}

func TestUpKeepsACommitWhileTheFilesAreTheSame(t *testing.T) {
	h := newComposeHome(t)
	h.setServices("x: {image: app:1}")
	h.expect("up -d", api.ExitOK, "x created")
	parent, w := cid.MustParse(h.service("x").Pack), h.shelf()
	root := *imagetest.Must(w.s.Pack(t.Context(), parent))
	root.Layers, root.Parent, root.Message = append([]rootnode.Entry{w.image("layer", "fix")}, root.Layers...), &parent, "hotfix"
	commit := imagetest.Must(w.s.PutPack(t.Context(), root, h.owner)).String()
	w.close()
	h.change(h.service("x").ID, func(s *appspec.Spec) { s.Pack = commit })

	h.expect("up -d", api.ExitOK, "x unchanged", "keeps what was committed")
	h.setServices("x: {image: app:1, mem_limit: 300m}")
	h.expect("up -d", api.ExitOK, "x updated", "keeps what was committed")
	h.expect("up -d", api.ExitOK, "x unchanged")
	resized := h.service("x")
	if resized.MemoryBytes != 364<<20 {
		t.Errorf("the new settings do not apply: %+v", resized)
	}
	h.setServices("x: {image: app:2, mem_limit: 300m}")
	h.expect("up -d", api.ExitFailed, "", `would discard 1 commit of shop-x ("hotfix")`, "nothing was changed", "--drop-commits")
	h.expect("up -d --drop-commits", api.ExitOK, "x updated", `discards 1 commit of shop-x ("hotfix")`, "form update shop-x "+resized.Pack)
}
