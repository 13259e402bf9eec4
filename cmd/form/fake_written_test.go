package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/keystore"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/testing/imagetest"
	"github.com/formthefog/formation/p2p"
)

// writingHome is a composeHome whose node keeps copies, and whose guests tell what they have written. Its images are
// app:1 and app:2, which differ in /app, and app:3, which also changes /srv/shop.db and "/srv/my notes".
type writingHome struct {
	*composeHome
	registry *imagetest.Registry
	guests   sync.Map // a fakeGuest by instance name; other guests have written nothing
	compared sync.Map // the paths of the last question about conflicts, by service
}

type fakeGuest struct {
	claimed codes.Written
	atStop  codes.Written // replaces claimed once the VM has stopped
	data    []string      // paths, which the claim may not know of yet
	service string        // that has the data, in a shared VM
}

func newWritingHome(t *testing.T) *writingHome {
	h := &writingHome{registry: imagetest.NewRegistry()}
	t.Cleanup(h.registry.Close)
	h.composeHome = newComposeHome(t, func(n *p2p.Node) { n.Handle(api.ProtoExec, h.serveAgent) })
	t.Setenv(packer.MirrorsVariable, "*="+h.registry.Host)
	for tag, seed := range map[string]string{"1": "empty", "2": "empty", "3": "rows"} {
		h.push(tag, []imagetest.Entry{imagetest.File("srv/shop.db", seed), imagetest.File("srv/my notes", seed)}, []imagetest.Entry{imagetest.Program("app", tag)})
	}
	h.publishNode()
	h.daemon.disks = []api.Disk{{Name: "x", State: api.DiskInUse, Bytes: 5 << 30, HasData: true}}
	h.daemon.claims = func(s appspec.Spec) []crdt.Claim {
		g := h.guestOf(s.Name)
		c := crdt.Claim{Node: stmt.KeyOf(testKey(9)), Pack: s.Pack, SpecGeneration: s.Generation, Phase: crdt.ClaimRunning, Ready: true, StartedAt: 1, Disk: 5 << 30, Written: g.claimed}
		if s.Phase == appspec.PhaseStopped {
			c.Phase, c.Ready, c.StartedAt, c.Written = crdt.ClaimStopped, false, 0, cmp.Or(g.atStop, g.claimed)
		}
		return []crdt.Claim{c}
	}
	h.daemon.status, h.daemon.word = nil, api.StatusSuccess
	return h
}

// publishNode lets the node hold the packs of all instances.
func (h *writingHome) publishNode() {
	labels := map[string]string{nodelabel.Copies: nodelabel.CopiesKept, nodelabel.Services: nodelabel.ServicesRun, nodelabel.Mounts: nodelabel.MountsMerged, nodelabel.Features: nodelabel.OwnFeatures}
	holds := lists.Unique(lists.Map(h.daemon.View().Instances(), func(s appspec.Spec) string { return s.Pack }))
	must(h.t, h.daemon.SetNode(h.t.Context(), crdt.Node{Name: "alpha", Addrs: h.daemon.addrs, Labels: labels, Holds: holds}))
}

// push publishes app:tag with these layers, the lowest first.
func (h *writingHome) push(tag string, layers ...[]imagetest.Entry) {
	var all []v1.Layer
	for _, entries := range layers {
		all = append(all, imagetest.Must(imagetest.Layer(entries...)))
	}
	imagetest.Must(h.registry.Push("library/app:"+tag, imagetest.Must(imagetest.Image(v1.Config{Cmd: []string{"/app"}}, all...))))
}

func (h *writingHome) guestOf(instance string) fakeGuest {
	if g, ok := h.guests.Load(instance); ok {
		return g.(fakeGuest)
	}
	return fakeGuest{claimed: codes.WrittenNothing}
}

// writeData gives the instance of a service data at these paths.
func (h *writingHome) writeData(service string, paths ...string) {
	h.guests.Store("shop-"+service, fakeGuest{claimed: codes.WrittenData, data: paths})
}

// serveAgent answers the agent's two questions. Each file of the new pack at a path with data is a conflict.
func (h *writingHome) serveAgent(_ context.Context, _ peer.ID, c net.Conn) {
	defer c.Close()
	var stream api.ExecRequest
	var r guestwire.ExecRequest
	if api.ReadHeader(c, &stream) != nil || json.Unmarshal(stream.Exec, &r) != nil || api.WriteHeader(c, api.StreamReply{OK: true}) != nil {
		return
	}
	spec, _ := h.daemon.View().Instance(stream.Instance)
	g := h.guestOf(spec.Name)
	if g.service != "" && g.service != r.Service {
		g.data = nil
	}
	answer := string(g.claimed)
	if len(g.data) > 0 {
		answer = string(codes.WrittenData)
	}
	if r.Argv[0] == guestwire.FindConflictsName {
		var compared []string
		answer = ""
		if err := guestwire.ReadPackFiles(readStdin(c), func(f guestwire.PackFile) error {
			compared = append(compared, f.Path)
			if slices.Contains(g.data, f.Path) {
				answer += fmt.Sprintf("%q\n", f.Path)
			}
			return nil
		}); err != nil {
			h.t.Error(err)
		}
		h.compared.Store(r.Service, compared)
	}
	if guestwire.WriteFrame(c, guestwire.FrameStdout, []byte(answer)) == nil && guestwire.WriteFrame(c, guestwire.FrameExit, make([]byte, 4)) == nil {
		_, _ = io.Copy(io.Discard, c) // until form hangs up
	}
}

func readStdin(c net.Conn) io.Reader {
	var all bytes.Buffer
	for {
		kind, payload, err := guestwire.ReadFrame(c)
		if err != nil || kind != guestwire.FrameStdin {
			return &all
		}
		all.Write(payload)
	}
}

// shipWeb ships to the instance shop-web, and returns what form says.
func (h *writingHome) shipWeb(args string, code int, texts ...string) string {
	h.t.Helper()
	return h.wantMessage("ship --name shop-web "+args, code, texts...)
}

// wantRefusal runs a command that must fail, and sign nothing.
func (h *writingHome) wantRefusal(command string, texts ...string) string {
	h.t.Helper()
	before := fmt.Sprint(h.daemon.View().Instances())
	talk := h.wantMessage(command, api.ExitFailed, append(texts, "nothing was changed")...)
	if after := fmt.Sprint(h.daemon.View().Instances()); after != before {
		h.t.Errorf("form %s has changed\n%s\nto\n%s", command, before, after)
	}
	return talk
}

// wantShape checks the number of replicas of a service's instance, and its copies.
func (h *writingHome) wantShape(service string, replicas int, copies string) {
	h.t.Helper()
	if s := h.service(service); s.Replicas != replicas || s.Replicate != copies {
		h.t.Errorf("%s has %d replicas and the copies %q, want %d and %q", service, s.Replicas, s.Replicate, replicas, copies)
	}
}

func (h *writingHome) diskOf(service string) string {
	s := h.service(service)
	return appspec.Incarnation(&s, s.Pack)
}

// useLimitedKey makes the following commands run with a key that may only deploy these instances.
func (h *writingHome) useLimitedKey(instances ...string) {
	h.t.Helper()
	h.publishNode()
	file := filepath.Join(h.dir, "ci.key")
	must(h.t, keystore.Save(file, testKey(7), nil))
	h.wantMessage("key device add "+stmt.KeyOf(testKey(7)).String()+" --may deploy:"+strings.Join(instances, ",deploy:"), api.ExitOK)
	h.t.Setenv("FORM_KEY_FILE", file)
	h.t.Setenv("FORM_OWNER", stmt.KeyOf(h.owner).String())
}
