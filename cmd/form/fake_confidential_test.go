package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/attest"
	"github.com/formthefog/formation/fogvm/confidential/attest/simulated"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/ownerstream"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/p2p"
	"github.com/formthefog/formation/store/rootnode"
	settings "github.com/formthefog/formation/store/run"
)

var simulatedProcessor = sync.OnceValues(func() (*simulated.Processor, error) { return simulated.New(simulated.Options{}) })

// teeHome has a node with a simulated processor. Its guests run packages custody and ownerstream, and each has one
// replica. A command stores its arguments on the volumes, and prints what they had and the secrets.
type teeHome struct {
	*home
	pack  string
	roots custody.Roots

	mu       sync.Mutex
	replicas map[string]*teeReplica // by instance
	marks    [][]byte
	plain    int  // streams that the host could read
	cutsLogs bool // the guest's log has no end
	undoes   bool // the node gives up each release that has a fallback
	// The guests of specs with a later generation never finish their boot; 0 means none.
	slowAfter uint64
}

type teeReplica struct {
	guest, keeper *custody.Guest
	booted        string // what the guest was started for
	code          codes.Code
	header        custody.DiskHeader

	disk        teeDisk
	checkpoints map[string]teeDisk
	restored    string
}

type teeDisk struct {
	Header     []byte
	Generation uint64
	Text       string
}

const teeTransferHead = "fogdisk1\x00\x00\x00\x00\x40\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\x00"

// transfer returns the disk as a node sends it: one block, with the header and then all fields in JSON.
func (d teeDisk) transfer() []byte {
	block := make([]byte, custody.HeaderArea)
	fields, _ := json.Marshal(d) // it has only plain values
	copy(block, d.Header)
	copy(block[custody.SealedHeaderSize:], fields)
	return append([]byte(teeTransferHead), block...)
}

func (d *teeDisk) receive(r io.Reader) error {
	all := make([]byte, len(teeTransferHead)+custody.HeaderArea)
	if _, err := io.ReadFull(r, all); err != nil {
		return err
	}
	return json.Unmarshal(bytes.TrimRight(all[len(teeTransferHead)+custody.SealedHeaderSize:], "\x00"), d)
}

func newTEEHome(t *testing.T) *teeHome {
	h := &teeHome{home: newHome(t), replicas: map[string]*teeReplica{}}
	d := h.daemon
	d.keys.Keys, d.onCheckpoint, d.onDisks = h, h.checkpoint, h.listDisks
	d.status = func(v *crdt.View, s appspec.Spec) (string, string) {
		if claims := v.Claims(s.ID); len(claims) > 0 && claims[0].Ready && claims[0].WhyUndone(&s) != "" {
			return api.StatusFailure, "the release was undone: it exited"
		} else if len(claims) > 0 && claims[0].Ready && claims[0].SpecGeneration == s.Generation {
			return api.StatusSuccess, ""
		}
		return api.StatusPending, ""
	}
	d.onSubmit = func(raws ...[]byte) ([]stmt.ID, error) {
		ids, err := d.Replica.Submit(t.Context(), raws...)
		return ids, errors.Join(err, h.change(func() {}))
	}
	d.listen(t, func(n *p2p.Node) {
		n.Handle(api.ProtoOwner, h.serveOwner)
		n.Handle(api.ProtoVolumes, h.serveDisk)
		for _, proto := range []string{api.ProtoExec, api.ProtoProxy} {
			n.Handle(proto, func(_ context.Context, _ peer.ID, c net.Conn) { _ = h.change(func() { h.plain++ }); c.Close() })
		}
	})
	h.pack = h.putPack(settings.ConfidentialOn)
	labels := map[string]string{nodelabel.Confidential: nodelabel.ConfidentialRun, nodelabel.TEE: nodelabel.TEESimulated, nodelabel.Hosts: nodelabel.HostsNamed}
	labels[nodelabel.Volumes], labels[nodelabel.Restores] = nodelabel.VolumesKept, nodelabel.RestoresRun
	must(t, d.SetNode(t.Context(), crdt.Node{Addrs: d.addrs, Labels: labels, Total: crdt.Resources{CPUs: 4, Memory: 8 << 30, Disk: 100 << 30}}))
	return h
}

// putPack stores a pack with a volume.
func (h *teeHome) putPack(confidential string) string {
	w := h.shelf()
	defer w.close()
	image := func(kind, format string) rootnode.Entry {
		e := w.image(kind, fmt.Sprintf("%4096s", kind))
		e.Format = format
		if confidential != "" && format == "squashfs" {
			e.Verity = e.SHA256
		}
		return e
	}
	base := rootnode.Base{Name: "test:1", Packages: []string{"linux-image-test 6.1 amd64"}, Kernel: image("kernel", "vmlinuz"), Initrd: image("initrd", "cpio"), Modules: image("modules", "squashfs"), Rootfs: image("rootfs", "squashfs")}
	if confidential != "" {
		base.Firmware, base.Runtime = image("firmware", "raw"), &rootnode.Runtime{OpensVariables: true, CommandLine: "quiet", Agent: make([]byte, 32), Firmware: rootnode.FirmwareSummary{
			Digest: make([]byte, 48), Sections: [][3]uint32{{0x80d000, 4096, 2}, {0x80e000, 4096, 3}, {0x810000, 4096, 0x10}}, Table: 0x810c00, Reset: 0x80b004,
		}}
	}
	baseID, err := w.s.PutBase(h.t.Context(), base, h.owner)
	must(h.t, err)
	root := rootnode.Root{Name: "db", Base: baseID, Layers: []rootnode.Entry{image("layer", "squashfs")}, Run: rootnode.RunConfig{VCPU: 1, MemoryBytes: 256 << 20, DiskBytes: 1 << 30, Entrypoint: []string{"/bin/true"}}}
	root.Run.Confidential, root.Run.Volumes = confidential, []settings.Volume{{Path: "/data", Bytes: 1 << 30}}
	id, err := w.s.PutPack(h.t.Context(), root, h.owner)
	must(h.t, err)
	packBlock, err1 := w.s.Blocks().Get(h.t.Context(), id)
	baseBlock, err2 := w.s.Blocks().Get(h.t.Context(), baseID)
	must(h.t, errors.Join(err1, err2))
	h.roots = append(h.roots, packBlock.RawData(), baseBlock.RawData())
	return id.String()
}

// expect runs a command line, checks its exit code and that its output has some texts, and returns its stdout.
func (h *teeHome) expect(code int, line string, says ...string) string {
	h.t.Helper()
	out, _ := h.run(code, line, says...)
	return out
}

// run is expect, and also returns all output.
func (h *teeHome) run(code int, line string, says ...string) (stdout, all string) {
	h.t.Helper()
	got, out, talk := h.formWithStdin(hunter, append([]string{"--timeout", "2m"}, strings.Fields(line)...)...)
	for _, text := range append(says, "") {
		if got != code || !strings.Contains(out+talk, text) {
			h.t.Fatalf("form %s: exit %d, want %d and %q in:\n%s%s", line, got, code, text, out, talk)
		}
	}
	return strings.TrimSpace(out), out + talk
}

// ship creates the instance db, and returns its ID.
func (h *teeHome) ship() string {
	h.t.Helper()
	return h.expect(0, "ship "+h.pack+" --allow-simulated --on any --secret PASSWORD", "UNPROTECTED", "can read its pack", "1 of 1 key keepers have its key")
}

// change calls f, and brings the guests and the claims in line with the specs.
func (h *teeHome) change(f func()) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	f()
	var claims []crdt.Claim
	for _, s := range h.daemon.View().Instances() {
		if s.Grant == nil {
			continue
		}
		release, isUndone := s, h.undoes && s.HasFallback()
		if isUndone {
			release, _ = s.Previous()
		}
		r, err := h.runReplica(release, isUndone)
		if err != nil {
			return err
		}
		c := crdt.Claim{Instance: s.ID, Owner: s.Owner, Phase: crdt.ClaimRunning, Ready: r.code == codes.Ready, Pack: release.Pack, Generation: 1, SpecGeneration: s.Generation}
		if isUndone {
			c.Release.Trial, c.Release.Undone = s.Fallback.From, "it exited"
		}
		if s.Phase == appspec.PhaseStopped {
			c.Ready, c.Phase = false, crdt.ClaimStopped
		} else if c.Ready && h.slowAfter > 0 && s.Generation > h.slowAfter {
			c.Ready, c.Phase = false, crdt.ClaimLaunching
		} else if !c.Ready {
			c.Phase = crdt.ClaimLaunching
			c.SetReason(codes.Why{Code: r.code}, string(r.code))
		}
		claims = append(claims, c)
	}
	return h.daemon.SetClaims(context.Background(), claims)
}

func (h *teeHome) newsOf(id string) *custody.News {
	return &custody.News{Statements: h.daemon.GrantStatements(id, []stmt.Key{stmt.KeyOf(testKey(9))})}
}

func (h *teeHome) runReplica(s appspec.Spec, isPrevious bool) (r *teeReplica, err error) {
	if h.replicas[s.ID] == nil {
		h.replicas[s.ID] = &teeReplica{checkpoints: map[string]teeDisk{}}
	}
	r = h.replicas[s.ID]
	if id := s.Restores[0].ID; id != "" && id != r.restored {
		disk, has := r.checkpoints[id]
		if !has {
			r.code = codes.AwaitsData
			return r, nil
		}
		r.disk, r.restored, r.booted = disk, id, ""
	}
	if s.Phase == appspec.PhaseStopped {
		r.booted = ""
		return r, nil
	}
	pack, base, err := h.roots.Pack(s.Pack)
	if err != nil {
		return nil, err
	}
	if len(s.HeldFor) > 0 {
		r.code = codes.Held
		return r, nil
	}
	launch := custody.ReplicaLaunch(h.daemon.View(), &s, pack, 0)
	if want := fmt.Sprint(launch, s.Restart); r.booted != want {
		r.booted, r.code = want, codes.AwaitsKey
		if r.guest, err = h.boot(launch, base, isPrevious); err == nil && r.keeper == nil {
			r.keeper, err = h.boot(custody.KeeperLaunch(testNet, s.Owner, pack.Base.String()), base, false)
		}
		if err != nil {
			return nil, err
		}
	}
	r.guest.Handle(custody.Call{News: h.newsOf(s.ID)})
	if u, err := r.guest.Unlocked(); err != nil || u == nil || r.code == codes.Ready {
		return r, err
	}
	return r, h.openDisk(r)
}

func (h *teeHome) boot(l custody.Launch, base *rootnode.Base, isPrevious bool) (*custody.Guest, error) {
	g := custody.NewGuest(custody.GuestConfig{})
	key := g.Handle(custody.Call{Start: &custody.Start{Network: custody.Network{Name: "test", Settings: testSettings}, Launch: l, Roots: h.roots, Previous: isPrevious}}).State.Evidence.GuestKey
	processor, err1 := simulatedProcessor()
	boot, err2 := custody.BootOf(base, 1, true)
	measurement, err3 := boot.Measurement()
	if err := errors.Join(err1, err2, err3); err != nil {
		return nil, err
	}
	e, err := processor.Attest(attest.Expected{Measurement: measurement, HostData: l.HostData(), ReportData: custody.ReportData(key)})
	g.Handle(custody.Call{Endorsement: &custody.Endorsement{Report: e.Report, Certificates: e.Certificates, Node: stmt.KeyOf(testKey(9)), Signature: custody.SignGuestKey(testKey(9), l, key)}})
	return g, err
}

func (h *teeHome) openDisk(r *teeReplica) (err error) {
	found := custody.FoundDisk{Blank: r.disk.Header == nil}
	r.header = custody.NewDiskHeader()
	if !found.Blank {
		if r.header, found.Inherited, err = r.guest.OpenHeader(r.disk.Header, custody.VolumesDisk); err != nil {
			return err
		}
		found.ID, found.Generation = r.header.ID, r.disk.Generation
	}
	if r.code = codes.OlderDisk; r.guest.AcceptDisk(custody.VolumesDisk, found) != nil {
		return nil
	}
	u, _ := r.guest.Unlocked()
	r.code, r.disk.Header = codes.Ready, u.SealHeader(r.header, custody.VolumesDisk)
	return h.write(r, r.disk.Text)
}

func (h *teeHome) write(r *teeReplica, text string) error {
	r.disk.Text, r.disk.Generation = text, r.disk.Generation+1
	err := r.guest.MarkDisk(custody.VolumesDisk, r.header.ID, r.disk.Generation)
	h.marks = append(h.marks, r.guest.Handle(custody.Call{}).State.Marks...)
	return err
}

func (h *teeHome) Requests(_ context.Context, id string) (out api.KeyRequests) {
	h.mu.Lock()
	defer h.mu.Unlock()
	out.News, out.Keepers = *h.newsOf(id), []stmt.Key{stmt.KeyOf(testKey(9))}
	out.News.Marks = h.marks
	r := h.replicas[id]
	if r == nil || r.guest == nil {
		return api.KeyRequests{News: out.News}
	}
	out.Endorsement = r.keeper.Handle(custody.Call{}).State.Evidence.Endorsement
	for _, g := range []*custody.Guest{r.guest, r.keeper} {
		if state := g.Handle(custody.Call{}).State; state.Keys[id] == nil {
			out.Requests = append(out.Requests, custody.Request{Instance: id, Evidence: *state.Evidence, Roots: h.roots})
		} else if g == r.keeper {
			out.Holders = out.Keepers
		}
	}
	return out
}

func (h *teeHome) Answer(_ context.Context, id string, a custody.Answer) error {
	return h.change(func() {
		for _, g := range []*custody.Guest{h.replicas[id].guest, h.replicas[id].keeper} {
			g.Handle(custody.Call{Answer: &a}) // only one of them can open it
		}
	})
}

func (h *teeHome) Evidence(_ context.Context, id string) []custody.Request {
	h.mu.Lock()
	defer h.mu.Unlock()
	if r := h.replicas[id]; r != nil && r.guest != nil {
		if state := r.guest.Handle(custody.Call{}).State; state.Unlocked {
			return []custody.Request{{Instance: id, Evidence: *state.Evidence, Roots: h.roots}}
		}
	}
	return nil
}

func (h *teeHome) checkpoint(id string, q api.CheckpointRequest) error {
	return h.change(func() {
		switch r := h.replicas[id]; q.Verb {
		case api.CheckpointTake:
			r.checkpoints[q.Name] = r.disk
		case api.CheckpointBind:
			r.checkpoints[q.Restore] = r.checkpoints[q.Name]
		case api.CheckpointInherit:
			r.checkpoints[q.Name] = h.replicas[strings.TrimSuffix(q.Name, "-0")].disk
		}
	})
}

func (h *teeHome) listDisks(id string) (list []api.Disk) {
	h.mu.Lock()
	defer h.mu.Unlock()
	r := h.replicas[id]
	if r == nil {
		return nil
	}
	for name := range r.checkpoints {
		list = append(list, api.Disk{Name: name, State: api.DiskCheckpoint, HasData: true, Bytes: 1, Since: new(time.Now())})
	}
	return append(list, api.Disk{State: api.DiskVolumes, HasData: true, Restored: r.restored})
}

func (h *teeHome) serveDisk(_ context.Context, _ peer.ID, c net.Conn) {
	defer c.Close()
	var q api.VolumesRequest
	var disk teeDisk
	if api.ReadHeader(c, &q) != nil || api.WriteHeader(c, api.StreamReply{OK: true}) != nil || q.Restore && disk.receive(c) != nil {
		return
	}
	var data []byte
	err := h.change(func() {
		if q.Restore {
			h.replicas[q.Instance].checkpoints[q.Checkpoint] = disk
		} else {
			data = h.replicas[q.Instance].checkpoints[q.Checkpoint].transfer()
		}
	})
	if err == nil && api.WriteHeader(c, api.VolumesReply{Size: int64(len(data))}) == nil {
		_, _ = io.Copy(c, bytes.NewReader(data)) // form notices a part
	}
}

func (h *teeHome) serveOwner(ctx context.Context, _ peer.ID, c net.Conn) {
	var q api.OwnerRequest
	if api.ReadHeader(c, &q) != nil || api.WriteHeader(c, api.StreamReply{OK: true}) != nil {
		c.Close()
		return
	}
	h.mu.Lock()
	r := h.replicas[q.Instance]
	g, cutsLogs := r.guest, h.cutsLogs
	h.mu.Unlock()
	u, _ := g.Unlocked()
	if u == nil {
		c.Close()
		return
	}
	server := ownerstream.Server{Identity: u.Key.Identity(), Instance: q.Instance, Locked: u.IsLocked(), View: g.View}
	server.Open = func(_ context.Context, request ownerstream.Request) (func(*tls.Conn), error) {
		return func(s *tls.Conn) {
			switch out := json.NewEncoder(s); {
			case request.Status:
				_ = out.Encode(guestwire.Status{Reason: "private words"})
			case request.Logs != nil:
				if out.Encode(ownerstream.LogLine{Text: []byte("a private line")}) == nil && !cutsLogs {
					_ = out.Encode(ownerstream.LogLine{End: true})
				}
			case request.Exec != nil:
				text := ""
				secrets, err := g.Secrets()
				_ = h.change(func() {
					text = r.disk.Text
					err = errors.Join(err, h.write(r, strings.Join(request.Exec.Argv, " ")))
				})
				for _, secret := range secrets {
					text += " " + string(secret.Frame.Value())
				}
				if err == nil && guestwire.WriteFrame(s, guestwire.FrameStdout, []byte(text+"\n")) == nil && guestwire.WriteFrame(s, guestwire.FrameExit, make([]byte, 4)) == nil {
					_, _ = io.Copy(io.Discard, s) // until form hangs up
				}
			default:
				_, _ = io.Copy(s, s) // an echo server
			}
		}, nil
	}
	_ = server.Serve(ctx, c) // form reports it
}
