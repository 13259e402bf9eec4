package main

import (
	"archive/tar"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/node/replicas/guests"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/p2p"
	"github.com/formthefog/formation/store/rootnode"
	settings "github.com/formthefog/formation/store/run"
)

// dataHome is a home whose daemon keeps real volumes and checkpoints for fake VMs. It runs the
// instance web.
type dataHome struct {
	*home
	vms  *vmhost.Manager
	pack string

	reconciling sync.Mutex
	arrived     sync.Map // has the ID of each restore whose data is here

	mu       sync.Mutex
	steps    int    // so far
	cutAt    int    // the first step that fails; 0 means none
	whenRead func() // called once, while a guest's changes are read

	edited map[string]string // a guest's changed files; nil: two empty ones
	noted  [][]string        // each guestwire.NoteOwnLayerCommand
	data   map[int]string    // the path at which a replica has data
}

func (h *dataHome) succeeds(args ...string) string {
	h.t.Helper()
	code, out, talk := h.form(args...)
	if code != api.ExitOK {
		h.t.Fatalf("form %v: exit %d: %s", args, code, talk)
	}
	return out
}

func newDataHome(t *testing.T, shipFlags ...string) *dataHome {
	h := &dataHome{home: newHome(t)}
	var err error
	h.vms, err = vmhost.New(vmhost.Config{Dir: filepath.Join(h.dir, "vms"), Driver: vmhost.DriverFake, Logger: slog.New(slog.DiscardHandler)})
	must(h.t, err)
	ended := make(chan error, 1)
	go func() { ended <- h.vms.Run(t.Context()) }()
	t.Cleanup(func() { must(h.t, <-ended) })
	d := h.daemon
	d.word = api.StatusSuccess
	d.onSubmit = func(raws ...[]byte) (ids []stmt.ID, err error) {
		err = h.request(func() error {
			ids, err = d.Replica.Submit(t.Context(), raws...)
			return errors.Join(err, h.reconcile())
		})
		return ids, err
	}
	d.onCheckpoint = func(instance string, r api.CheckpointRequest) error {
		return h.request(func() error { return h.checkpoint(appspec.VMID(instance, r.Slot), r) })
	}
	d.onDisks = func(instance string) []api.Disk { // a test sets those in use
		all := guests.New(guests.SharedVMs{Manager: h.vms}, func(string) bool { return false }).Disks(instance)
		return slices.DeleteFunc(all, func(d api.Disk) bool { return d.State != api.DiskCheckpoint && d.State != api.DiskVolumes })
	}
	d.listen(t, func(n *p2p.Node) {
		n.Handle(api.ProtoVolumes, h.serveVolumes)
		n.Handle(api.ProtoExec, h.serveChanges)
	})
	must(h.t, d.SetNode(t.Context(), crdt.Node{Addrs: d.addrs}))
	w := h.shelf()
	h.pack = w.pack("one", "a", func(r *rootnode.Root) { r.Run.Volumes = []settings.Volume{{Path: "/data", Bytes: 1 << 30}} })
	w.close()
	h.succeeds(append([]string{"ship", h.pack}, shipFlags...)...)
	return h
}

// cut makes the network fail from the nth step on, counted from now; 0 repairs it. It returns the
// number of steps since the last call.
func (h *dataHome) cut(n int) (steps int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	steps, h.steps, h.cutAt = h.steps, 0, n
	return steps
}

func (h *dataHome) step() error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.steps++; h.cutAt > 0 && h.steps >= h.cutAt {
		return api.Problemf(api.ExitUnreachable, "the network is cut")
	}
	return nil
}

// request counts two steps, because both the request and its reply may be lost.
func (h *dataHome) request(do func() error) error {
	if err := h.step(); err != nil {
		return err
	}
	if err := do(); err != nil {
		return api.Problemf(api.ExitFailed, "%v", err)
	}
	return h.step()
}

func (h *dataHome) instances() []appspec.Spec {
	return h.daemon.View().InstancesOf(stmt.KeyOf(h.owner))
}

func (h *dataHome) named(name string) (spec appspec.Spec) {
	for _, s := range h.instances() {
		if s.Name == name {
			spec = s
		}
	}
	return spec
}

// reconcile returns once each replica matches its spec.
func (h *dataHome) reconcile() error {
	h.reconciling.Lock()
	defer h.reconciling.Unlock()
	var want []vmspec.VM
	var claims []crdt.Claim
	for _, s := range h.instances() {
		for slot := range s.Replicas {
			vm := vmspec.VM{ID: appspec.VMID(s.ID, slot), Incarnation: appspec.Incarnation(&s, s.Pack), Restart: s.RestartToken(), Pack: s.Pack,
				OwnerKey: s.Owner.String(), Run: true, Kernel: "k", Initrd: "i", Lowers: []string{"l"},
				VCPU: 1, MemoryBytes: s.MemoryBytes, DiskBytes: vmspec.MinDisk, VolumeBytes: vmspec.MinDisk,
				Restore: s.Restores[slot].ID, RestoreIsRequired: s.Restores[slot].Required}
			vm.Guest.Volumes = []settings.Volume{{Path: "/data", Bytes: vmspec.MinDisk}}
			want = append(want, vm)
			claim := crdt.Claim{Instance: s.ID, Slot: slot, Owner: s.Owner, Phase: crdt.ClaimRunning, Ready: true, Pack: s.Pack, Generation: 1, SpecGeneration: s.Generation}
			if h.lacksData(vm) {
				claim.Ready, claim.Phase = false, crdt.ClaimLaunching
				claim.SetReason(codes.Why{Code: codes.AwaitsData}, "waits for its data")
			} else if len(s.HeldFor) > 0 {
				claim.Ready = false
				claim.SetReason(codes.Why{Code: codes.Held}, "is held")
			}
			claims = append(claims, claim)
		}
	}
	ctx, cancel := context.WithTimeout(h.t.Context(), time.Minute)
	defer cancel()
	if err := h.vms.Sync(ctx, want); err != nil {
		return err
	}
	slices.SortFunc(want, func(a, b vmspec.VM) int { return strings.Compare(a.ID, b.ID) })
	isSettled := func(s vmspec.Status, vm vmspec.VM) bool {
		return h.lacksData(vm) || s.Ready && s.Restart == vm.Restart && (vm.Restore == "" || s.Restored == vm.Restore)
	}
	for !slices.EqualFunc(h.vms.List(), want, isSettled) {
		select {
		case <-h.vms.Changed():
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return h.daemon.SetClaims(ctx, claims)
}

func (h *dataHome) lacksData(vm vmspec.VM) bool {
	_, has := h.arrived.Load(vm.Restore)
	return vm.Restore != "" && !has
}

// noteArrival follows the attempt to get the data of a restore.
func (h *dataHome) noteArrival(restore string, err error) error {
	if err != nil {
		return err
	}
	h.arrived.Store(restore, true)
	return h.reconcile()
}

func (h *dataHome) checkpoint(vm string, r api.CheckpointRequest) error {
	switch r.Verb {
	case api.CheckpointTake:
		return h.vms.TakeCheckpoint(h.t.Context(), vm, r.Name, r.Why)
	case api.CheckpointBind:
		return h.noteArrival(r.Restore, h.vms.BindCheckpoint(h.t.Context(), vm, r.Restore, r.Name, vmhost.DiskTarget{}))
	case api.CheckpointInherit:
		return h.noteArrival(r.Name, h.vms.TransferVolumes(r.Name, vm, stmt.KeyOf(h.owner).String()))
	}
	return h.vms.DropCheckpoint(vm, r.Name)
}

type stepWriter struct {
	h  *dataHome
	to io.Writer
}

func (w stepWriter) Write(p []byte) (int, error) {
	if err := w.h.step(); err != nil {
		return 0, err
	}
	return w.to.Write(p)
}

func acceptStream(c net.Conn, request any) bool {
	return api.ReadHeader(c, request) == nil && api.WriteHeader(c, api.StreamReply{OK: true}) == nil
}

// serveVolumes hangs up at any error; form must notice.
func (h *dataHome) serveVolumes(ctx context.Context, _ peer.ID, c net.Conn) {
	defer c.Close()
	var r api.VolumesRequest
	if !acceptStream(c, &r) {
		return
	}
	vm, reply := appspec.VMID(r.Instance, r.Slot), func(size int64) error { return api.WriteHeader(c, api.VolumesReply{Size: size}) }
	var err error
	if !r.Restore {
		err = h.vms.SendCheckpoint(ctx, vm, r.Checkpoint, stepWriter{h, c}, reply)
	} else if err = h.request(func() error { return h.noteArrival(r.Checkpoint, h.vms.ReceiveRestore(ctx, vm, r.Checkpoint, c)) }); err == nil {
		err = reply(0)
	}
	if err != nil {
		h.t.Log("volumes:", err)
	}
}

// serveChanges acts as a guest with two changed files. A cut after the first leaves a valid tar
// stream.
func (h *dataHome) serveChanges(_ context.Context, _ peer.ID, c net.Conn) {
	defer c.Close()
	var r api.ExecRequest
	if !acceptStream(c, &r) {
		return
	}
	var command guestwire.ExecRequest
	if err := json.Unmarshal(r.Exec, &command); err != nil {
		h.t.Error(err)
	}
	exit := func() {
		if guestwire.WriteFrame(c, guestwire.FrameExit, make([]byte, 4)) == nil {
			_, _ = io.Copy(io.Discard, c) // until form hangs up
		}
	}
	if command.Argv[0] == guestwire.FindConflictsName {
		if guestwire.ReadPackFiles(readStdin(c), func(f guestwire.PackFile) error {
			if f.Path != h.data[r.Slot] {
				return nil
			}
			return guestwire.WriteFrame(c, guestwire.FrameStdout, []byte(strconv.Quote(f.Path)+"\n"))
		}) == nil {
			exit()
		}
		return
	}
	if slices.Contains(command.Argv, "noting") {
		if h.step() == nil {
			h.mu.Lock()
			h.noted = append(h.noted, command.Argv)
			h.mu.Unlock()
			exit()
		}
		return
	}
	h.mu.Lock()
	meanwhile, edited := h.whenRead, h.edited
	h.whenRead = nil
	h.mu.Unlock()
	if meanwhile != nil {
		meanwhile()
	}
	var b bytes.Buffer
	files := tar.NewWriter(&b)
	if edited == nil {
		edited = map[string]string{"one": "", "two": ""}
	}
	send := func(err error) bool {
		for err == nil && b.Len() > 0 {
			err = guestwire.WriteFrame(c, guestwire.FrameStdout, b.Next(16<<10))
		}
		return errors.Join(err, h.step()) == nil
	}
	for _, name := range slices.Sorted(maps.Keys(edited)) {
		err := files.WriteHeader(&tar.Header{Name: "./" + name, Mode: 0o644, Size: int64(len(edited[name]))})
		if err == nil {
			_, err = io.WriteString(files, edited[name])
		}
		if !send(err) {
			return
		}
	}
	if send(files.Close()) {
		exit()
	}
}

// table opens the volumes of an instance. Each row is a byte, four to a block.
func (h *dataHome) table(name string) *os.File {
	f, err := os.OpenFile(filepath.Join(h.dir, "vms", ".volumes", appspec.VMID(h.named(name).ID, 0), "disk.raw"), os.O_RDWR, 0)
	must(h.t, err)
	return f
}

func (h *dataHome) insert(upTo int64) {
	f := h.table("web")
	for i := range upTo {
		_, err := f.WriteAt([]byte{'r'}, i<<14)
		must(h.t, err)
	}
	must(h.t, f.Close())
}

func (h *dataHome) hasRows(name string, want ...int) {
	h.t.Helper()
	f := h.table(name)
	data, err := io.ReadAll(io.LimitReader(f, 1<<20))
	must(h.t, errors.Join(err, f.Close()))
	if n := bytes.Count(data, []byte{'r'}); !slices.Contains(want, n) {
		h.t.Errorf("%s has %d rows, want %v", name, n, want)
	}
}
