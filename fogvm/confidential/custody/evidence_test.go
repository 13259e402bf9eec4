package custody_test

import (
	"encoding/hex"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/attest"
	"github.com/formthefog/formation/fogvm/confidential/attest/simulated"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	. "github.com/formthefog/formation/fogvm/confidential/custody/custodytest"
	"github.com/formthefog/formation/store/run"
)

// requestOf returns the request of a guest in which the host is root: it has a key that the host knows, and
// claims the launch that the host likes. Only the hardware's record is true.
func requestOf(w *World, h Host) custody.Request {
	guest := Key("key of the host's guest")
	hardware, err := w.Attest(h, custody.ReportData(guest))
	w.Must(err)
	return custody.Request{Instance: w.Instance, Roots: h.Start.Roots, Evidence: custody.Evidence{
		Launch: h.Start.Launch, GuestKey: guest, Endorsement: custody.Endorsement{
			Report: hardware.Report, Certificates: hardware.Certificates, Node: Key(h.Node), Signature: custody.SignGuestKey(PrivateKey(h.Node), h.Start.Launch, guest),
		},
	}}
}

// lie is one way to ask for the key without the right to it. check names the condition that stops it.
type lie struct {
	name, check string
	request     func(w *World) custody.Request
}

func byHost(change func(*World, *Host)) func(*World) custody.Request {
	return func(w *World) custody.Request {
		h := w.ReplicaHost("n1", 0)
		change(w, &h)
		return requestOf(w, h)
	}
}

// byLaunch lies about nothing: the hardware records the changed launch.
func byLaunch(change func(*World, *custody.Start)) func(*World) custody.Request {
	return byHost(func(w *World, h *Host) {
		change(w, &h.Start)
		h.HostData = h.Start.Launch.HostData()
	})
}

func byRequest(change func(*custody.Request)) func(*World) custody.Request {
	return func(w *World) custody.Request {
		r := requestOf(w, w.ReplicaHost("n1", 0))
		change(&r)
		return r
	}
}

// byOwner makes the request of an honest guest, and then lets the owner or the root key change its mind.
func byOwner(change func(*World)) func(*World) custody.Request {
	return func(w *World) custody.Request {
		defer change(w)
		return requestOf(w, w.ReplicaHost("n1", 0))
	}
}

func byGrant(change func(*World, *appspec.Grant)) func(*World) custody.Request {
	return byOwner(func(w *World) {
		w.Change(func(s *appspec.Spec) { s.Grant = new(*s.Grant); change(w, s.Grant) })
	})
}

func byReport(change func(*simulated.Report)) func(*World) custody.Request {
	return byHost(func(_ *World, h *Host) { h.Report = change })
}

// byLockedPorts is the request of an honest guest whose locked pack has the public ports 80 and 81.
func byLockedPorts(expose ...string) func(*World) custody.Request {
	return func(w *World) custody.Request {
		pack := w.NewPack("second", "runtime", run.ConfidentialLocked, "80/tcp public", "81/tcp public")
		w.Change(func(s *appspec.Spec) { s.Pack, s.Expose = pack, expose })
		return requestOf(w, w.ReplicaHost("n1", 0))
	}
}

func useSimulation(w *World, h *Host) {
	var err error
	h.Processor, err = simulated.New(simulated.Options{})
	w.Must(err)
	_, base, err := h.Start.Roots.Pack(w.Spec().Pack)
	w.Must(err)
	h.Boot, err = custody.BootOf(base, 1, true)
	w.Must(err)
}

var lies = []lie{
	{"another network", "network", byLaunch(func(_ *World, s *custody.Start) { s.Launch.Network[0]++ })},
	{"the host as owner", "owner", byLaunch(func(_ *World, s *custody.Start) { s.Launch.Owner = Key("n1") })},
	{"another instance with the same pack", "instance", byLaunch(func(w *World, s *custody.Start) { s.Launch.Instance = w.Create("db", s.Launch.Root) })},
	{"a slot beyond the replicas", "slot", byLaunch(func(_ *World, s *custody.Start) { s.Launch.Slot = 2 })},
	{"other settings", "release", byLaunch(func(_ *World, s *custody.Start) { s.Launch.Settings[0]++ })},
	{"the host's own pack", "release", byLaunch(func(w *World, s *custody.Start) {
		s.Launch.Root = w.NewPack("a shell", "runtime", run.ConfidentialOn)
		s.Roots = w.Roots(s.Launch.Root)
	})},
	{"a withdrawn release", "release", byOwner(func(w *World) {
		w.Change(func(s *appspec.Spec) { s.Pack = w.NewPack("second", "runtime", run.ConfidentialOn) })
	})},
	{"a withdrawn variable", "release", byOwner(func(w *World) { w.Change(func(s *appspec.Spec) { s.Env = map[string]string{"DEBUG": "0"} }) })},
	{"a key keeper with the host's runtime", "release", func(w *World) custody.Request {
		h, own := w.KeeperHost("n1"), w.NewPack("first", "the host's agent", run.ConfidentialOn)
		pack, base, err := w.Roots(own).Pack(own)
		w.Must(err)
		h.Start.Launch.Root, h.Start.Roots = pack.Base.String(), slices.Concat(h.Start.Roots, w.Roots(own))
		h.HostData = h.Start.Launch.HostData()
		h.Boot, err = custody.BootOf(base, 1, false)
		w.Must(err)
		return requestOf(w, h)
	}},
	{"a further port in a locked release", "ports", byLockedPorts("80/tcp public", "81/tcp public", "6379/tcp")},
	{"such a port without its protocol", "ports", byLockedPorts("80/tcp public", "81/tcp public", "6379")},
	{"another port as a locked site", "ports", byLockedPorts("81/tcp public", "80/tcp public")},
	{"no hosts chosen", "hosts chosen", byOwner(func(w *World) { w.Change(func(s *appspec.Spec) { s.Operators = nil }) })},
	{"a member that is no host", "host", byHost(func(_ *World, h *Host) { h.Node = "stranger" })},
	{"a removed node", "host", byOwner(func(w *World) { w.Member(stmt.MemberBody{Key: Key("n1"), Revoked: true}) })},
	{"a host's name without its key", "signature", byRequest(func(r *custody.Request) { r.Evidence.Node = Key("n2") })},
	{"a host's signature for the guest of another owner", "signature", byRequest(func(r *custody.Request) {
		other := custody.KeeperLaunch(r.Evidence.Launch.Network, Key("another owner"), "a runtime that reports any key")
		r.Evidence.Signature = custody.SignGuestKey(PrivateKey("n1"), other, r.Evidence.GuestKey)
	})},
	{"another kernel", "hardware", byHost(func(_ *World, h *Host) { h.Boot.Kernel[0]++ })},
	{"another agent", "hardware", byHost(func(_ *World, h *Host) { h.Boot.Initramfs[0]++ })},
	{"another command line", "hardware", byHost(func(_ *World, h *Host) { h.Boot.CommandLine += " init=/bin/sh" })},
	{"another number of processors", "hardware", byHost(func(_ *World, h *Host) { h.Boot.CPUs++ })},
	{"another recorded launch", "hardware", byHost(func(_ *World, h *Host) { h.HostData[0]++ })},
	{"a replica that poses as a key keeper", "hardware", byHost(func(w *World, h *Host) { h.Start.Launch = w.KeeperHost("n1").Start.Launch })},
	{"the simulation's agent on real hardware", "hardware", byHost(func(w *World, h *Host) { useSimulation(w, h); h.Processor = w.Processor })},
	{"simulated evidence under a real grant", "hardware", byHost(useSimulation)},
	{"an honest guest's report with the host's key", "hardware", byRequest(func(r *custody.Request) {
		r.Evidence.GuestKey = Key("n1")
		r.Evidence.Signature = custody.SignGuestKey(PrivateKey("n1"), r.Evidence.Launch, Key("n1"))
	})},
	{"a flipped bit", "hardware", byRequest(func(r *custody.Request) { r.Evidence.Report[0x10] ^= 1 })},
	{"debugging", "hardware", byReport(func(r *simulated.Report) { r.Policy |= 1 << 19 })},
	{"a migration agent", "hardware", byReport(func(r *simulated.Report) { r.Policy |= 1 << 18 })},
	{"VMPL 1", "hardware", byReport(func(r *simulated.Report) { r.Vmpl = 1 })},
	{"another chip", "hardware", byGrant(func(_ *World, g *appspec.Grant) { g.Chips = [][]byte{make([]byte, 64)} })},
	{"old firmware", "hardware", byHost(func(w *World, h *Host) {
		var err error
		h.Processor, err = w.Processor.NewChip(simulated.Options{Levels: &attest.Levels{Boot: 1, SNP: 1, Microcode: 1}})
		w.Must(err)
	})},
	{"a revoked certificate", "hardware", byGrant(func(w *World, g *appspec.Grant) {
		at := time.Unix(int64(g.Time), 0)
		list, err := w.Processor.RevocationList(at.Add(-time.Hour), at.Add(time.Hour), true)
		w.Must(err)
		g.RevocationLists = [][]byte{list}
	})},
}

func verifierOf(w *World) custody.Verifier {
	return custody.Verifier{View: w.State.View(), Vendor: w.Vendor()}
}

func TestEachLieIsRefusedAndPassesAMutantWithoutItsCheck(t *testing.T) {
	needed := map[string]bool{}
	for _, l := range lies {
		w := New(t, run.ConfidentialOn)
		r := l.request(w)
		if _, err := verifierOf(w).Verify(r.Instance, r.Evidence, r.Roots); err == nil {
			t.Errorf("%s gets the key", l.name)
		}
		if err := verifierOf(w).VerifyWithout(l.check, r); err != nil {
			t.Errorf("%s also fails without the check %q: %v", l.name, l.check, err)
		}
		needed[l.check] = true
	}
	for _, name := range custody.CheckNames() {
		if !needed[name] {
			t.Errorf("no test fails without the check %q", name)
		}
	}
}

func TestEvidenceCountsForBothGrantedReleases(t *testing.T) {
	w := New(t, run.ConfidentialOn)
	old := []custody.Request{requestOf(w, w.ReplicaHost("n1", 1)), requestOf(w, w.KeeperHost("n2"))}
	w.Change(func(s *appspec.Spec) {
		previous := *s
		s.Pack, s.VCPU = w.NewPack("second", "newer runtime", run.ConfidentialOn), 2
		w.Must(s.SetFallback(&previous, nil, time.Minute))
	})
	for i, r := range append(old, requestOf(w, w.ReplicaHost("n1", 0)), requestOf(w, w.KeeperHost("n3"))) {
		if got, err := verifierOf(w).Verify(r.Instance, r.Evidence, r.Roots); err != nil || got.Simulated {
			t.Errorf("request %d: %+v, %v", i, got.Facts, err)
		}
	}
}

func TestALockedReleaseMayHaveOptionsForItsOwnPorts(t *testing.T) {
	w := New(t, run.ConfidentialOn)
	r := byLockedPorts("80/tcp public", "81/tcp public", "80/tcp sticky", "81/tcp as 8081")(w)
	if _, err := verifierOf(w).Verify(r.Instance, r.Evidence, r.Roots); err != nil {
		t.Error(err)
	}
}

func TestSimulatedEvidenceCountsOnlyIfTheOwnerAsksAndIsNamed(t *testing.T) {
	w := NewSimulated(t, run.ConfidentialOn)
	r := byHost(useSimulation)(w)
	if got, err := (custody.Verifier{View: w.State.View()}).Verify(r.Instance, r.Evidence, r.Roots); err != nil || !got.Simulated {
		t.Errorf("%+v, %v", got.Facts, err)
	}
}

// Nodes and guests of different versions must agree on these bytes.
func TestTheHashOfALaunchNeverChanges(t *testing.T) {
	w := New(t, run.ConfidentialOn)
	pack, _, err := w.Roots(w.Spec().Pack).Pack(w.Spec().Pack)
	w.Must(err)
	spec := appspec.Spec{
		ID: strings.Repeat("a", 32), Owner: Key("owner"),
		Name: "db",
		Pack: "pack", Expose: []string{"80/tcp"},
		Env: map[string]string{"B": "2", "A": "1"},
	}
	l := custody.ReplicaLaunch(w.State.View(), &spec, pack, 1)
	l.Variables = []string{"TOKEN"}
	if got := l.HostData(); hex.EncodeToString(got[:]) != "55995b6201a2669e7b3cfa6e5f89ffb3955e08c7b51794ad6cf0eac1127d0562" {
		t.Errorf("got %x", got)
	}
}
