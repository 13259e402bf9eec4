package chain

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/attest"
	"github.com/formthefog/formation/fogvm/confidential/attest/simulated"
	"github.com/formthefog/formation/fogvm/confidential/chainfile"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/fogvm/confidential/custody/custodytest"
	"github.com/formthefog/formation/store/run"
)

// confidentialWorld collects chains of the instance db, as a member or as a visitor.
type confidentialWorld struct {
	*custodytest.World
	want Expected
}

func newConfidentialWorld(t testing.TB, mode string) *confidentialWorld {
	w := custodytest.New(t, mode)
	return &confidentialWorld{w, Expected{Vendor: w.Vendor(), Now: time.Unix(1_800_000_000, 0)}}
}

// exported has a claim of n1 for each slot, and the evidence of the hosts' guests.
func (w *confidentialWorld) exported(slots []int, hosts ...custodytest.Host) *Chain {
	var claims []crdt.Claim
	for _, slot := range slots {
		claims = append(claims, crdt.Claim{Instance: w.Instance, Owner: custodytest.Key("owner"), Slot: slot, Phase: crdt.ClaimRunning, Pack: w.Spec().Pack, Accel: "kvm"})
	}
	signed, err := crdt.NewRegisters(custodytest.PrivateKey("n1"), w.Network.ID(), 1).Claims(crdt.NewState(w.Network.ID(), stmt.Key{}, crdt.NewModel()), claims)
	w.Must(err)
	c := &Chain{Name: w.Network.Name, Root: w.Network.Root, Instance: w.Instance, Statements: w.News().Statements, Booted: w.Roots(w.Spec().Pack)}
	for _, s := range signed {
		c.Statements = append(c.Statements, s.Statement().Raw)
	}
	for _, h := range hosts {
		c.Evidence = append(c.Evidence, w.Launch(h).Request.Evidence)
	}
	return c
}

// visited is what the host's guest serves, to a visitor of db.example.
func (w *confidentialWorld) visited(h custodytest.Host) *Chain {
	c := w.exported(nil)
	evidence, key, _ := w.Launch(h).Evidence()
	w.want.Site, w.want.SiteKey = "db.example", []byte("the guest's TLS key")
	c.Evidence, c.Site, c.Booted = []custody.Evidence{evidence}, chainfile.SignSiteKey(key, w.want.SiteKey), h.Start.Roots
	return c
}

func (w *confidentialWorld) changeGrant(change func(*appspec.Grant)) {
	w.Change(func(s *appspec.Spec) {
		g := *s.Grant
		change(&g)
		s.Grant = &g
	})
}

func tryBadConfidentialChains(t *testing.T, needed mutants) {
	type world = *confidentialWorld
	visitWith := func(change func(world, *Chain)) func(world) *Chain {
		return func(w world) *Chain {
			c := w.visited(w.ReplicaHost("n1", 0))
			change(w, c)
			return c
		}
	}
	afterRelease := func(change func(world, *appspec.Spec)) func(world) *Chain {
		return func(w world) *Chain {
			old := w.ReplicaHost("n1", 0)
			w.Change(func(s *appspec.Spec) {
				before := *s
				change(w, s)
				w.Must(s.SetFallback(&before, nil, time.Minute))
			})
			return w.visited(old)
		}
	}
	for name, tc := range map[string]struct {
		make func(world) *Chain
		kind Kind
		text string
	}{
		"no evidence":             {func(w world) *Chain { return w.exported([]int{0}) }, KindEvidence, "gives none"},
		"one replica without":     {func(w world) *Chain { return w.exported([]int{0, 1}, w.ReplicaHost("n1", 0)) }, KindEvidence, "replica 1"},
		"another node's evidence": {func(w world) *Chain { return w.exported([]int{0}, w.ReplicaHost("n2", 0)) }, KindEvidence, "gives none"},
		"evidence without a claim": {func(w world) *Chain {
			return w.exported([]int{0}, w.ReplicaHost("n1", 0), w.ReplicaHost("n1", 1))
		}, KindEvidence, "no claim"},
		"no claim and no evidence": {func(w world) *Chain { return w.exported(nil) }, KindClaim, "no node says"},
		"a key keeper":             {func(w world) *Chain { return w.visited(w.KeeperHost("n1")) }, KindEvidence, "key keeper"},
		"a guest in debug mode": {func(w world) *Chain {
			h := w.ReplicaHost("n1", 0)
			h.Report = func(r *simulated.Report) { r.Policy |= 1 << 19 }
			return w.visited(h)
		}, KindEvidence, "debug"},
		"other secret variables": {visitWith(func(_ world, c *Chain) {
			e := &c.Evidence[0]
			e.Launch.Variables = []string{"A"}
			e.Signature = custody.SignGuestKey(custodytest.PrivateKey("n1"), e.Launch, e.GuestKey)
		}), KindEvidence, "host data"},
		"no root nodes":                  {visitWith(func(_ world, c *Chain) { c.Booted = nil }), KindEvidence, "missing"},
		"another vendor":                 {visitWith(func(w world, _ *Chain) { w.want.Vendor = nil }), KindEvidence, "not AMD's"},
		"the previous pack":              {afterRelease(func(w world, s *appspec.Spec) { s.Pack = w.NewPack("second", "runtime", run.ConfidentialLocked) }), KindEvidence, "previous release"},
		"the previous variables":         {afterRelease(func(_ world, s *appspec.Spec) { s.Env = map[string]string{"A": "b"} }), KindEvidence, "previous release"},
		"a site key without evidence":    {visitWith(func(_ world, c *Chain) { c.Evidence = nil }), KindSite, "has signed"},
		"a swapped key":                  {visitWith(func(w world, c *Chain) { c.Site.Key, w.want.SiteKey = []byte("other"), []byte("other") }), KindSite, "has signed"},
		"a replay on another connection": {visitWith(func(w world, _ *Chain) { w.want.SiteKey = []byte("other") }), KindSite, "outside the guest"},
		"no TLS":                         {visitWith(func(w world, _ *Chain) { w.want.SiteKey = nil }), KindSite, "https://"},
		"another app's name":             {visitWith(func(w world, _ *Chain) { w.want.Site = "shop.example" }), KindSite, "another instance"},
		"another owner's name":           {visitWith(func(w world, _ *Chain) { w.want.Site = "db." + names.Label(owner) + ".example" }), KindSite, "another instance"},
		"an exported chain as a site's": {func(w world) *Chain {
			w.want.Site, w.want.SiteKey = "db.example", []byte("key")
			return w.exported([]int{0}, w.ReplicaHost("n1", 0))
		}, KindSite, "outside the guest"},
	} {
		t.Run(name, func(t *testing.T) {
			w := newConfidentialWorld(t, run.ConfidentialLocked)
			c := tc.make(w)
			needed.wantFailure(t, c, w.want, tc.kind, tc.text)
		})
	}
}

func TestTheConclusionFollowsTheProtection(t *testing.T) {
	hardware, err := custodytest.Hardware()
	if err != nil {
		t.Fatal(err)
	}
	marked, markedErr := simulated.New(simulated.Options{})
	old, oldErr := hardware.NewChip(simulated.Options{Levels: &attest.Levels{SNP: 1}})
	expired, expiredErr := hardware.NewChip(simulated.Options{NotAfter: time.Unix(1_700_000_000, 0)})
	if markedErr != nil || oldErr != nil || expiredErr != nil {
		t.Fatal(markedErr, oldErr, expiredErr)
	}
	lowLevels := func(g *appspec.Grant) { g.Firmware = map[string]appspec.FirmwareLevels{"Genoa": {}} }
	milan := func(g *appspec.Grant) {
		g.Firmware = map[string]appspec.FirmwareLevels{"Genoa": g.Firmware["Genoa"], "Milan": g.Firmware["Genoa"]}
	}
	for name, tc := range map[string]struct {
		mode      string
		grant     func(*appspec.Grant)
		processor *simulated.Processor
		runtime   Verdict
		want      Protection
		evidence  Verdict
		text      string
	}{
		"confidential":         {run.ConfidentialOn, nil, hardware, OK, ProtectionConfidential, OK, "can still log in"},
		"locked":               {run.ConfidentialLocked, nil, hardware, OK, ProtectionLocked, OK, "can still read the volumes"},
		"an unknown runtime":   {run.ConfidentialLocked, nil, hardware, Unchecked, ProtectionUnchecked, OK, "runtime is unchecked"},
		"simulated":            {run.ConfidentialLocked, nil, marked, OK, ProtectionSimulated, Unprotected, "UNPROTECTED"},
		"simulation allowed":   {run.ConfidentialLocked, nil, hardware, OK, ProtectionSimulated, OK, "UNPROTECTED"},
		"Milan allowed":        {run.ConfidentialLocked, milan, hardware, OK, ProtectionWeak, OK, "may be broken"},
		"old firmware allowed": {run.ConfidentialLocked, lowLevels, hardware, OK, ProtectionWeak, OK, "may be broken"},
		"old firmware":         {run.ConfidentialLocked, lowLevels, old, OK, ProtectionWeak, Weak, "may be broken"},
		"a backdated grant":    {run.ConfidentialLocked, func(g *appspec.Grant) { g.Time = 1_600_000_000 }, expired, OK, ProtectionWeak, Weak, "may be broken"},
	} {
		t.Run(name, func(t *testing.T) {
			w := newConfidentialWorld(t, tc.mode)
			if tc.want == ProtectionSimulated {
				w.World = custodytest.NewSimulated(t, tc.mode)
			}
			if tc.grant != nil {
				w.changeGrant(tc.grant)
			}
			h := w.ReplicaHost("n1", 0)
			h.Processor = tc.processor
			if tc.processor == marked {
				_, base, err := h.Start.Roots.Pack(w.Spec().Pack)
				w.Must(err)
				h.Boot.CommandLine = base.Runtime.CommandLineFor(true)
			}
			for _, isLive := range []bool{false, true} {
				c := w.exported([]int{0}, h)
				if isLive {
					c = w.visited(h)
				}
				r := Check(c, w.want)
				r.Add(KindRuntime, tc.runtime, "compared")
				if !r.Holds() || r.Protection() != tc.want || !hasLink(r, KindEvidence, tc.evidence, "booted the pack") || !strings.Contains(r.Conclusion(), tc.text) {
					t.Errorf("%s: %s\n%+v", r.Protection(), r.Conclusion(), r.Links)
				}
				if trustsAMD := strings.HasPrefix(r.Conclusion(), "If you trust"); trustsAMD && strings.Contains(r.Conclusion(), "still runs") == isLive {
					t.Errorf("live: %v, but %s", isLive, r.Conclusion())
				}
				r.Require(ProtectionConfidential)
				if r.Holds() != slices.Contains([]Protection{ProtectionConfidential, ProtectionLocked}, tc.want) {
					t.Errorf("as a requirement: %+v", r.Links)
				}
			}
		})
	}
}

func TestALockedReleaseShowsItsVariables(t *testing.T) {
	w := newConfidentialWorld(t, run.ConfidentialLocked)
	w.Change(func(s *appspec.Spec) { s.Env = map[string]string{"MODE": "open"} })
	w.SetSecret("LD_PRELOAD", "hidden", true)
	c := w.visited(w.ReplicaHost("n1", 0))
	if r := Check(c, w.want); !hasLink(r, KindEvidence, OK, `["MODE=open"] and the secret variables ["LD_PRELOAD"]`) {
		t.Errorf("%+v", r.Links)
	}
}
