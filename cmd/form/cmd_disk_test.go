package main

import (
	"bytes"
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/kit"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/authors"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
	storerun "github.com/formthefog/formation/store/run"
)

// packShelf is the user's store, with packs on one base.
type packShelf struct {
	t    *testing.T
	s    *store.Store
	base cid.Cid
	h    *home
}

func (h *home) shelf() *packShelf {
	h.t.Helper()
	s, err := store.Open(store.Config{Dir: kit.DefaultDir("", os.Getenv).Store()})
	must(h.t, err)
	w := &packShelf{t: h.t, s: s, h: h}
	w.base, err = s.PutBase(context.Background(), rootnode.Base{Name: "test:1", Kernel: w.image("kernel", "k"), Rootfs: w.image("rootfs", "r")}, h.owner)
	must(h.t, err)
	return w
}

func (w *packShelf) image(kind, text string) rootnode.Entry {
	w.t.Helper()
	path := filepath.Join(w.t.TempDir(), kind)
	must(w.t, os.WriteFile(path, []byte(text), 0o600))
	e, err := w.s.AddImage(context.Background(), path, kind, "squashfs")
	must(w.t, err)
	return e
}

// pack stores a pack with one layer: data is its bytes, and files identifies its content.
func (w *packShelf) pack(data, files string, change func(*rootnode.Root)) string {
	w.t.Helper()
	e := w.image("layer", data)
	e.Files = rootnode.Digest(bytes.Repeat([]byte(files[:1]), 32))
	r := rootnode.Root{Name: "web", Base: w.base, Layers: []rootnode.Entry{e}, Run: rootnode.RunConfig{
		VCPU: 1, MemoryBytes: 256 << 20, DiskBytes: 5 << 30, Replicas: 1, Entrypoint: []string{"/bin/true"},
	}}
	if change != nil {
		change(&r)
	}
	id, err := w.s.PutPack(context.Background(), r, w.h.owner)
	must(w.t, err)
	return id.String()
}

func (w *packShelf) close() {
	must(w.t, w.s.Close())
}

func withReplicas(n int) func(*rootnode.Root) {
	return func(r *rootnode.Root) { r.Run.Replicas = n }
}

func withEphemeral(path string) func(*rootnode.Root) {
	return func(r *rootnode.Root) { r.Run.Ephemeral = []string{path} }
}

func TestShipKeepsTheDiskUnlessItsOwnerGivesItUp(t *testing.T) {
	for _, tc := range []struct {
		name  string
		next  func(w *packShelf) string
		flags string
		empty bool // the disk has never had data
		keeps bool
		code  int
		says  string
		same  bool // nothing is signed
	}{
		{name: "the same pack", next: func(w *packShelf) string { return w.pack("one", "a", nil) }, keeps: true, same: true, says: "is already up to date"},
		{name: "compressed otherwise", next: func(w *packShelf) string { return w.pack("two", "a", nil) }, keeps: true, same: true, says: "is already up to date"},
		{name: "a pack that records its source", next: func(w *packShelf) string {
			return w.pack("one", "a", func(r *rootnode.Root) { r.Source = &rootnode.SourceRecord{Digest: make(rootnode.Digest, 32)} })
		}, keeps: true},
		{name: "another description", next: func(w *packShelf) string {
			return w.pack("one", "a", func(r *rootnode.Root) { r.Description = "hello" })
		}, keeps: true},
		{name: "more memory, different compression", next: func(w *packShelf) string {
			return w.pack("two", "a", func(r *rootnode.Root) { r.Run.MemoryBytes *= 2 })
		}, keeps: true},
		{name: "a larger disk", next: func(w *packShelf) string {
			return w.pack("one", "a", func(r *rootnode.Root) { r.Run.DiskBytes = 6 << 30 })
		}, keeps: true},
		{name: "a smaller disk", next: func(w *packShelf) string {
			return w.pack("one", "a", func(r *rootnode.Root) { r.Run.DiskBytes = 1 << 30 })
		}, keeps: true, same: true, code: api.ExitUsage, says: "the disk of web has 5 GiB, 2 GiB of it in use, and cannot shrink to 1 GiB\nhint: keep its size in the Formfile: DISK 5G\n"},
		{name: "shrinking an empty disk", next: func(w *packShelf) string {
			return w.pack("one", "a", func(r *rootnode.Root) { r.Run.DiskBytes = 1 << 30 })
		}, empty: true},
		{name: "a smaller disk with --new-disk", next: func(w *packShelf) string {
			return w.pack("one", "a", func(r *rootnode.Root) { r.Run.DiskBytes = 1 << 30 })
		}, flags: "--new-disk", says: "the disk of web is replaced by an empty one; to undo this release and get the old disk back: form disk restore web\n"},
		{name: "the same files from a recorded source", next: func(w *packShelf) string {
			return w.pack("one", "a", func(r *rootnode.Root) { r.Source = &rootnode.SourceRecord{Digest: make(rootnode.Digest, 32)} })
		}, keeps: true},
		{name: "other files", next: func(w *packShelf) string { return w.pack("two", "b", nil) }, keeps: true},
		{name: "other files on an empty disk", next: func(w *packShelf) string { return w.pack("two", "b", nil) }, empty: true, keeps: true},
		{name: "other files of an ephemeral app", next: func(w *packShelf) string { return w.pack("two", "b", withEphemeral("/")) },
			says: "web is ephemeral and has different files, so its disk is replaced by an empty one; to undo this release and get the old disk back: form disk restore web\n"},
		{name: "other files with an ephemeral folder", next: func(w *packShelf) string { return w.pack("two", "b", withEphemeral("/cache")) }, keeps: true},
		{name: "other files of an ephemeral app, disk kept", next: func(w *packShelf) string { return w.pack("two", "b", withEphemeral("/")) }, flags: "--keep-disk", keeps: true},
		{name: "the same files, disk kept", next: func(w *packShelf) string {
			return w.pack("two", "a", func(r *rootnode.Root) { r.Description = "hello" })
		}, flags: "--keep-disk", keeps: true},
		{name: "both flags", next: func(w *packShelf) string { return w.pack("two", "b", nil) }, flags: "--keep-disk --new-disk", keeps: true, same: true,
			code: api.ExitUsage, says: "cannot be combined"},
	} {
		// A stored spec may lack the name of its disk.
		for _, isUnnamed := range []bool{false, true} {
			t.Run(tc.name+map[bool]string{true: ", without a disk name"}[isUnnamed], func(t *testing.T) {
				h := newHome(t)
				h.daemon.listen(t)
				h.daemon.word = api.StatusSuccess
				w := h.shelf()
				first := w.pack("one", "a", nil)
				next := tc.next(w)
				w.close()
				if code, _, talk := h.form("ship", first); code != api.ExitOK || strings.Contains(talk, "disk") {
					t.Fatalf("the first ship: exit %d, %s", code, talk)
				}
				ctx := context.Background()
				spec := h.daemon.View().InstancesOf(stmt.KeyOf(h.owner))[0]
				if isUnnamed {
					h.change(spec.ID, func(s *appspec.Spec) { s.Disk = "" })
				}
				must(t, h.daemon.SetNode(ctx, crdt.Node{Holds: []string{first}, Addrs: h.daemon.addrs}))
				must(t, h.daemon.SetClaims(ctx, []crdt.Claim{{Instance: spec.ID, Owner: spec.Owner, Phase: crdt.ClaimRunning, Pack: first}}))
				h.daemon.disks = []api.Disk{{Name: "x", State: api.DiskInUse, Bytes: 5 << 30, Used: 2 << 30, HasData: !tc.empty}}
				before := h.spec(spec.ID)
				code, _, talk := h.form(append([]string{"ship", next}, strings.Fields(tc.flags)...)...)
				after := h.spec(spec.ID)
				if code != tc.code || !strings.Contains(talk, tc.says) || tc.says == "" && strings.Contains(talk, "disk") {
					t.Errorf("exit %d, says\n%s", code, talk)
				}
				if kept := appspec.Incarnation(&before, before.Pack) == appspec.Incarnation(&after, after.Pack); kept != tc.keeps {
					t.Errorf("disk kept = %v, want the opposite; spec %+v", kept, after)
				}
				if same := after.Generation == before.Generation; same != tc.same {
					t.Errorf("generation unchanged = %v, want the opposite; before %+v, after %+v", same, before, after)
				}
				if !tc.same && after.Pack != next {
					t.Errorf("the instance has pack %s, want %s", after.Pack, next)
				}
			})
		}
	}
}

// change signs a change to an instance, as the owner's other device would.
func (h *home) change(id string, f func(*appspec.Spec)) {
	h.t.Helper()
	a, err := authors.New(h.owner, testNet, h.daemon.OwnerStatements(stmt.KeyOf(h.owner)))
	must(h.t, err)
	raws, err := a.Set(id, f)
	must(h.t, err)
	h.submit(raws...)
}

// A disk that was set aside is restored by name, or as the latest. Its pack is restored too.
func TestDiskRestore(t *testing.T) {
	h := newHome(t)
	h.daemon.listen(t)
	h.daemon.word = api.StatusSuccess
	ctx := context.Background()
	w := h.shelf()
	one := w.pack("one", "a", func(r *rootnode.Root) { r.Run.Expose = []rootnode.Port{{Port: 5432, Proto: "tcp"}} })
	local := w.pack("one", "a", func(r *rootnode.Root) { r.Description = "no node has it" })
	twin := w.pack("twin", "b", func(r *rootnode.Root) { r.Description = "the files of two" })
	two := w.pack("two", "b", func(r *rootnode.Root) { r.Run.MemoryBytes, r.Run.Replicas = 512<<20, 2 })
	w.close()
	id := h.addInstance(appspec.Spec{Name: "web", Replicas: 1})
	must(t, h.daemon.SetNode(ctx, crdt.Node{Addrs: h.daemon.addrs, Holds: []string{one, two, twin}}))
	must(t, h.daemon.SetClaims(ctx, []crdt.Claim{{Instance: id, Owner: stmt.KeyOf(h.owner), Phase: crdt.ClaimRunning}}))
	if code, _, talk := h.form("manage", "disk", "restore", "web"); code != api.ExitNotFound || !strings.Contains(talk, "no disk of web is set aside") {
		t.Errorf("nothing there: exit %d, %s", code, talk)
	}
	at := func(sec int64) *time.Time { v := time.Unix(sec, 0).UTC(); return &v }
	aside := func(name, pack string, since int64) api.Disk {
		return api.Disk{Name: name, State: api.DiskAside, Bytes: 5 << 30, HasData: true, Pack: pack, Since: at(since), Until: at(since + 7*86400), Reason: "an update replaced it"}
	}
	h.daemon.disks = []api.Disk{
		{Name: "now", State: api.DiskInUse, Bytes: 1 << 30, HasData: true, Pack: two},
		aside("latest", one, 1e9+1), aside("older", two, 1e9), aside("twin", twin, 1e9-1),
		aside("local", local, 1e9-2), aside("lost", somePack, 1e9-3), aside("unknown", "", 1e9-4),
	}
	for _, tc := range []struct {
		args string
		code int
		disk string // "" if nothing is signed
		pack string
		says []string
	}{
		{"", api.ExitOK, "latest", one, []string{
			"web returns to the pack that disk latest ran with; to run the current pack on this disk later: form update web " + two + " --keep-disk\n",
			"to go back to it: form disk restore web now\n",
		}},
		{"latest --keep-pack", api.ExitOK, "latest", two, nil},
		{"older", api.ExitOK, "older", two, nil},
		{"twin --keep-pack", api.ExitOK, "twin", two, nil},
		{"local", api.ExitOK, "local", local, []string{"returns to the pack"}},
		{"lost", api.ExitNotFound, "", "", []string{"disk lost ran with pack " + somePack + ", which no reachable node has", "form disk restore web lost --keep-pack"}},
		{"unknown", api.ExitFailed, "", "", []string{"is unknown", "run form ship in the pack's folder", "form disk restore web unknown --keep-pack"}},
		{"unknown --keep-pack", api.ExitOK, "unknown", two, nil},
		{"now", api.ExitUsage, "", "", []string{"web already uses disk now"}},
		{"none", api.ExitNotFound, "", "", []string{`no disk "none" of web is set aside; these are: latest, older`}},
	} {
		t.Run(tc.args, func(t *testing.T) {
			h.change(id, func(s *appspec.Spec) {
				s.Pack, s.MemoryBytes, s.DiskBytes, s.Replicas, s.Expose = two, 512<<20, 1<<30, 2, nil
				s.Env = map[string]string{"MODE": "canary"}
				s.NameDisk("now")
			})
			before := h.spec(id)
			code, _, talk := h.form(append([]string{"manage", "disk", "restore", "web"}, strings.Fields(tc.args)...)...)
			s := h.spec(id)
			if code != tc.code {
				t.Errorf("exit %d, %s", code, talk)
			}
			for _, line := range tc.says {
				if !strings.Contains(talk, line) {
					t.Errorf("stderr lacks %q:\n%s", line, talk)
				}
			}
			if tc.disk == "" {
				if s.Generation != before.Generation {
					t.Errorf("signed: %+v", s)
				}
				return
			}
			if appspec.Incarnation(&s, s.Pack) != tc.disk || s.Pack != tc.pack || s.Env["MODE"] != "canary" {
				t.Errorf("the spec has the wrong disk, pack or env: %+v", s)
			}
			if s.DiskBytes != 5<<30 {
				t.Errorf("the spec has %d bytes of disk, want the restored disk's 5 GiB", s.DiskBytes)
			}
			memory, replicas, ports := uint64(256<<20), 1, 0
			if tc.pack == two {
				memory, replicas = 512<<20, 2
			}
			if tc.pack == one {
				ports = 1
			}
			if s.MemoryBytes != memory || s.Replicas != replicas || len(s.Expose) != ports {
				t.Errorf("the instance's settings do not match its pack: %+v", s)
			}
		})
	}
	// The pack must not change a number of replicas that the owner chose.
	h.change(id, func(s *appspec.Spec) { s.Pack, s.Replicas = two, 3 })
	if code, _, talk := h.form("manage", "disk", "restore", "web"); code != api.ExitOK || h.spec(id).Replicas != 3 {
		t.Errorf("exit %d, %d replicas, %s", code, h.spec(id).Replicas, talk)
	}
	code, out, talk := h.form("manage", "inspect", "web")
	if code != api.ExitOK || !strings.Contains(out, "form disk restore web\n") || !strings.Contains(out, "latest") || !strings.Contains(out, "2001-09-16T01:46:41Z") {
		t.Errorf("inspect: exit %d, %s%s", code, out, talk)
	}
	var got struct {
		ID    string            `json:"id"`
		Disks []client.NodeDisk `json:"disks"`
	}
	if code, out, talk = h.form("manage", "inspect", "web", "--json"); code != api.ExitOK || json.Unmarshal([]byte(out), &got) != nil || got.ID != id || len(got.Disks) != 7 || got.Disks[1].Pack != one {
		t.Errorf("inspect --json: exit %d, %s%s", code, out, talk)
	}
}

// Disks do not move, so a disk is usable only where its replica runs, or if it runs nowhere.
func TestDisksAreUsableWhereTheReplicaRuns(t *testing.T) {
	here, there := stmt.Key{1}, stmt.Key{2}
	i := api.Instance{Replicas: []api.Replica{{Slot: 0, Node: here}}}
	for d, want := range map[client.NodeDisk]bool{
		{Slot: 0, Node: here}:  true,
		{Slot: 0, Node: there}: false,
		{Slot: 1, Node: there}: true,
	} {
		if d.IsUsable(i) != want {
			t.Errorf("disk of replica %d on %s: IsUsable = %v, want the opposite", d.Slot, d.Node.Short(), !want)
		}
	}
}

// A rollback cannot undo a change of settings. The command that its error names can, and keeps the
// disk.
func TestRollbackAfterAChangeOfSettings(t *testing.T) {
	h := newHome(t)
	h.daemon.listen(t)
	h.daemon.word = api.StatusSuccess
	w := h.shelf()
	zeroth, first, second := w.pack("zero", "b", nil), w.pack("one", "a", nil), w.pack("one", "a", func(r *rootnode.Root) { r.Run.MemoryBytes *= 2 })
	w.close()
	h.wantMessage("ship "+first, api.ExitOK, "")
	spec := h.daemon.View().InstancesOf(stmt.KeyOf(h.owner))[0]
	must(t, h.daemon.SetNode(t.Context(), crdt.Node{Holds: []string{zeroth, first, second}, Addrs: h.daemon.addrs}))
	must(t, h.daemon.SetClaims(t.Context(), []crdt.Claim{{Instance: spec.ID, Owner: spec.Owner, Phase: crdt.ClaimRunning, Pack: first}}))
	h.daemon.disks = []api.Disk{{Name: "x", State: api.DiskInUse, Bytes: 5 << 30, HasData: true}}
	h.wantMessage("ship "+second, api.ExitOK, "")
	h.wantMessage("manage rollback web", api.ExitNotFound, "counts only releases with other files", "form rollback web", "form releases web")
	h.wantMessage("manage update web "+first, api.ExitOK, "")
	if now := h.spec(spec.ID); now.Pack != first || now.MemoryBytes != spec.MemoryBytes || appspec.Incarnation(&now, first) != appspec.Incarnation(&spec, first) {
		t.Errorf("after the update: %+v; at first: %+v", now, spec)
	}
	h.daemon.disks = append(h.daemon.disks, api.Disk{Name: "old", State: api.DiskAside, Pack: zeroth, Bytes: 5 << 30, HasData: true})
	h.formWithStdin(hunter, "secret", "set", "web", "PASSWORD")
	h.wantMessage("manage rollback web", api.ExitOK, "going back to pack "+phrase.ShortCID(zeroth), "skips releases that changed only settings", "web keeps its present secrets")
}

func TestANewDiskSaysThatTheVolumesStay(t *testing.T) {
	h := newHome(t)
	h.daemon.listen(t)
	h.daemon.word = api.StatusSuccess
	withVolume := func(r *rootnode.Root) { r.Run.Volumes = []storerun.Volume{{Path: "/data", Bytes: 1 << 30}} }
	w := h.shelf()
	first, next := w.pack("one", "a", withVolume), w.pack("two", "b", withVolume)
	w.close()
	h.wantMessage("ship "+first, api.ExitOK, "")
	spec := h.daemon.View().InstancesOf(stmt.KeyOf(h.owner))[0]
	must(t, h.daemon.SetNode(t.Context(), crdt.Node{Holds: []string{first}, Addrs: h.daemon.addrs}))
	must(t, h.daemon.SetClaims(t.Context(), []crdt.Claim{{Instance: spec.ID, Owner: spec.Owner, Phase: crdt.ClaimRunning, Pack: first}}))
	h.daemon.disks = []api.Disk{{Name: "x", State: api.DiskInUse, Bytes: 5 << 30, Used: 2 << 30, HasData: true}}
	h.wantMessage("ship --new-disk "+next, api.ExitOK, "web keeps its volumes;", "hint: to undo this release: form rollback web\n")
}
