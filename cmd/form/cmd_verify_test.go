package main

import (
	"bytes"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/chainfile"
	"github.com/formthefog/formation/store/formfile"
	"github.com/formthefog/formation/store/rootnode"
)

// verifiedHome has the instance web, which the daemon's node runs, and the files web.car and other.car.
func verifiedHome(t *testing.T) (h *home, id, pack string) {
	h = newHome(t)
	t.Chdir(h.dir)
	shelf := h.shelf()
	pack = shelf.pack("the layer of web", "a", func(r *rootnode.Root) { r.Description = "only in the root" })
	other := shelf.pack("another layer", "b", nil)
	shelf.close()
	id = h.addInstance(appspec.Spec{Name: "web", Replicas: 1})
	h.change(id, func(s *appspec.Spec) { s.Pack = pack })
	must(t, h.daemon.SetClaims(t.Context(), []crdt.Claim{{Instance: id, Phase: crdt.ClaimRunning, Ready: true, Pack: pack, Accel: "kvm"}}))
	h.wantOutput("pack export "+pack+" -o web.car", pack)
	h.wantOutput("pack export "+other+" -o other.car", other)
	return h, id, pack
}

// becomeStranger takes away the key, the packs and the daemon, and returns the new, empty home folder.
func becomeStranger(t *testing.T) string {
	home := t.TempDir()
	t.Setenv("HOME", home)
	t.Setenv("FORM_KEY_FILE", "")
	t.Setenv("FORM_API", "unix:///nowhere")
	return home
}

func (h *home) wantFailedLink(command, link string) {
	h.t.Helper()
	code, out, talk := h.form(strings.Fields(command)...)
	if all := strings.Join(strings.Fields(out), " "); code != api.ExitFailed || !strings.Contains(all, link) || !strings.Contains(all, "Conclude nothing") {
		h.t.Errorf("form %s exits with %d, want %q in:\n%s%s", command, code, link, out, talk)
	}
}

func TestAStrangerVerifiesAnExportedChainWithoutAKit(t *testing.T) {
	h, id, pack := verifiedHome(t)
	owner := stmt.KeyOf(h.owner).String()
	h.wantOutput("verify web --export web.chain", "owner ok", "files ok", "claim ok", "evidence unchecked", "web.chain shows")
	if data, err := os.ReadFile("web.chain"); err != nil || bytes.Contains(data, []byte("only in the root")) {
		t.Errorf("the chain has the pack's root, with which a member gets the pack (%v)", err)
	}
	h.wantOutput("verify "+pack, "pack ok", "files ok")
	home := becomeStranger(t)
	h.wantOutput("verify web.chain", "owner unchecked", "pack unchecked", "files unchecked", "had ordered this pack")
	h.wantOutput("verify web.chain --from web.car --owner "+owner, "owner ok", "pack ok", "files ok")
	h.wantOutput("verify web.car", "files ok", "signed exactly these files")
	h.wantOutput("verify "+pack+" --from web.car", "files ok")

	_, out, _ := h.form("verify", "--json", "web.chain")
	var answer struct {
		Verified                   bool
		Instance, Pack, Conclusion string
		Links                      []struct{ Link, Verdict string }
	}
	must(t, json.Unmarshal([]byte(out), &answer))
	if !answer.Verified || answer.Instance != id || answer.Pack != pack || answer.Conclusion == "" || answer.Links[0].Link != "network" {
		t.Errorf("--json prints %s", out)
	}

	for file, old := range map[string]string{"web.car": "the layer of web", "web.chain": pack} {
		data, err := os.ReadFile(file)
		must(t, err)
		must(t, os.WriteFile("changed-"+file, bytes.ReplaceAll(data, []byte(old), []byte("X"+old[1:])), 0o600))
		must(t, os.WriteFile("cut-"+file, data[:len(data)-1], 0o600))
	}
	for command, link := range map[string]string{
		"verify web.chain --owner " + stmt.KeyOf(testKey(7)).String(): "owner failed",
		"verify web.chain --from other.car":                           "files failed other.car has another pack",
		"verify web.chain --from changed-web.car":                     "files failed",
		"verify " + pack + " --from other.car":                        "files failed",
		"verify changed-web.car":                                      "files failed",
		"verify cut-web.car":                                          "files failed",
		"verify changed-web.chain":                                    "network failed",
		"verify cut-web.chain":                                        "damaged chain",
	} {
		h.wantFailedLink(command, link)
	}
	if left, err := os.ReadDir(home); err != nil || len(left) > 0 {
		t.Errorf("the stranger's home has %v (%v)", left, err)
	}
}

func TestVerifyFetchesAChainByURL(t *testing.T) {
	h, _, _ := verifiedHome(t)
	h.wantOutput("verify web --export web.chain", "claim ok")
	becomeStranger(t)
	published := true
	site := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/web.chain" || r.URL.Path == chainfile.Path && published {
			http.ServeFile(w, r, filepath.Join(h.dir, "web.chain"))
			return
		}
		_, _ = w.Write([]byte("<html>an app that answers every path"))
	}))
	defer site.Close()
	h.wantOutput("verify "+site.URL, "site unchecked 127.0.0.1 serves this chain", "claim ok")
	if out := h.wantOutput("verify "+site.URL+"/web.chain", "claim ok"); strings.Contains(out, "site unchecked") {
		t.Errorf("a file counts as the site's own chain: %s", out)
	}
	h.wantMessage("verify "+site.URL+"/shop", api.ExitNotFound, "there is no chain at", "hint: to check the site itself: form verify "+site.URL)
	published = false
	h.wantMessage("verify "+site.URL, api.ExitNotFound, "form verify INSTANCE --publish")
	site.Close()
	h.wantMessage("verify "+site.URL, api.ExitUnreachable, "cannot get")
}

func TestVerifyRefusesBadInput(t *testing.T) {
	h, id, _ := verifiedHome(t)
	h.wantOutput("verify web --export saved", "claim ok")
	for command, want := range map[string]struct {
		code int
		text string
	}{
		"verify saved":                   {api.ExitNotFound, "form verify ./saved"},
		"verify missing.chain":           {api.ExitNotFound, "there is no file missing.chain"},
		"verify " + h.dir:                {api.ExitUsage, "not a regular file"},
		"verify ftp://example.org":       {api.ExitUsage, "not an HTTP or HTTPS address"},
		"verify web --owner me":          {api.ExitUsage, "--owner"},
		"verify web --owner=":            {api.ExitUsage, "--owner is empty"},
		"verify web --file Dockerfile":   {api.ExitUsage, "--file needs --rebuild"},
		"verify web.car --from web.car":  {api.ExitUsage, "is a pack already"},
		"verify web.car --export x":      {api.ExitUsage, "no chain to export"},
		"verify web --publish":           {api.ExitUsage, "has no public site"},
		"verify web.car --publish":       {api.ExitUsage, "only the chain of an instance"},
		"verify web --publish --from x.": {api.ExitUsage, "publish"},
	} {
		h.wantMessage(command, want.code, want.text)
	}
	if h.spec(id).PublicChain {
		t.Error("a refused command has published the chain")
	}
}

func TestVerifyNamesTheStepAndPathOfAChangedFile(t *testing.T) {
	h := newHome(t)
	t.Chdir(h.dir)
	shelf := h.shelf()
	must(t, shelf.s.SetName(formfile.DefaultFrom, shelf.base, nil))
	shelf.close()
	must(t, os.Mkdir("source", 0o755))
	must(t, os.WriteFile("source/Formfile", []byte("NAME web\nFROM scratch\nCOPY a /\nENTRYPOINT [\"/a\"]\n"), 0o644))
	must(t, os.WriteFile("source/a", []byte("as built"), 0o644))
	h.wantOutput("pack build source", "baf")
	h.wantOutput("pack export web -o web.car", "baf")
	becomeStranger(t)
	h.wantOutput("verify web.car --rebuild source", "source ok")
	must(t, os.WriteFile("source/a", []byte("changed"), 0o644))
	h.wantFailedLink("verify web.car --rebuild source", `source failed step 1: COPY a /: "/a": differs in its content`)
}
