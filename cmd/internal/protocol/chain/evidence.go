package chain

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/crdt/variable"
	"github.com/formthefog/formation/fogvm/confidential/attest"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store/run"
)

// Attested is a replica whose evidence is valid.
type Attested struct {
	Slot      int                    `json:"slot"`
	Node      stmt.Key               `json:"node"`
	GuestKey  stmt.Key               `json:"guest_key"`
	Simulated bool                   `json:"simulated"`
	Family    string                 `json:"family"`
	Levels    appspec.FirmwareLevels `json:"levels"`
}

// checkConfidential adds the links about a confidential instance's claims, evidence and site.
func (k *checker) checkConfidential(c *Chain, view *crdt.View, spec *appspec.Spec) {
	claims := view.Claims(spec.ID)
	isFromGuest := c.Site != nil && len(claims) == 0
	if !isFromGuest {
		k.checkClaims(spec, claims)
	}
	for _, claim := range claims {
		isAttested := slices.ContainsFunc(c.Evidence, func(e custody.Evidence) bool { return isEvidenceOf(claim, e) })
		k.fails("claim without evidence", IsRunning(claim) && !isAttested, KindEvidence, "replica %d: node %s gives none", claim.Slot, claim.Node)
	}
	for _, e := range c.Evidence {
		isClaimed := slices.ContainsFunc(claims, func(claim crdt.Claim) bool { return isEvidenceOf(claim, e) })
		isStray := !isClaimed && !isFromGuest
		if !k.fails("evidence without claim", isStray, KindEvidence, "replica %d: node %s has no claim that fits the evidence", e.Launch.Slot, e.Node) {
			k.checkEvidence(view, spec, e, c.Booted)
		}
	}
	k.checkGrant(spec.Grant)
	k.checkConnection(c, spec)
}

func isEvidenceOf(c crdt.Claim, e custody.Evidence) bool {
	return IsRunning(c) && c.Node == e.Node && c.Slot == e.Launch.Slot && c.Pack == e.Launch.Root
}

func (k *checker) checkEvidence(view *crdt.View, spec *appspec.Spec, e custody.Evidence, booted custody.Roots) {
	replica := fmt.Sprintf("replica %d on node %s", e.Launch.Slot, e.Node.Short())
	if k.fails("key keeper", e.Launch.IsKeeper(), KindEvidence, "%s: this is the evidence of a key keeper, which runs no pack", replica) {
		return
	}
	got, err := custody.Verifier{View: view, Vendor: k.want.Vendor}.Verify(spec.ID, e, booted)
	k.fails("evidence", err != nil, KindEvidence, "%s: %v", replica, err)
	if err != nil || got.Pack == nil {
		return
	}
	// The verifier also accepts the previous release, but the other links describe the current one.
	current := custody.ReplicaLaunch(view, spec, got.Pack, e.Launch.Slot)
	if k.fails("release", e.Launch.Root != current.Root || e.Launch.Settings != current.Settings, KindEvidence, "%s has booted the previous release", replica) {
		return
	}
	k.base, k.isLocked = got.Base, got.Pack.Run.Confidential == run.ConfidentialLocked
	k.Replicas = append(k.Replicas, Attested{e.Launch.Slot, e.Node, e.GuestKey, got.Simulated, got.Family, appspec.FirmwareLevels(got.Levels)})
	if !slices.Contains(k.Nodes, e.Node) {
		k.Nodes = append(k.Nodes, e.Node)
	}
	what := "booted the pack"
	if k.isLocked {
		what += fmt.Sprintf(", locked, with the variables %s and the secret variables %s", listVariables(spec.Env), listOrNone(e.Launch.Variables))
	}
	processor := fmt.Sprintf("AMD %s (%v)", got.Family, got.Levels)
	if got.Simulated {
		k.Add(KindEvidence, Unprotected, "%s: a simulated processor says that it %s; its host can forge that", replica, what)
	} else if err := k.checkByDefaults(e, got); err != nil {
		k.Add(KindEvidence, Weak, "%s: an %s attests that it %s, but this version of form would refuse that processor: %v", replica, processor, what, err)
	} else {
		k.Add(KindEvidence, OK, "%s: an %s attests that it %s", replica, processor, what)
	}
}

// checkByDefaults judges the hardware again, without the levels and the time that the owner has chosen.
func (k *checker) checkByDefaults(e custody.Evidence, got custody.Verified) error {
	boot, err := custody.BootOf(got.Base, custody.CPUsOf(&got.Spec), false)
	if err != nil {
		return err
	}
	want := attest.Expected{HostData: e.Launch.HostData(), ReportData: custody.ReportData(e.GuestKey)}
	if want.Measurement, err = boot.Measurement(); err != nil {
		return err
	}
	_, err = attest.VerifySNP(e.Hardware(), attest.Conditions{Firmware: attest.DefaultFirmware(), Time: k.want.Now.Unix(), Roots: k.want.Vendor}, want)
	return err
}

// checkGrant matters even if all evidence is good: every guest that the grant accepts gets the key of the data.
func (k *checker) checkGrant(g *appspec.Grant) {
	var accepted, lax []string
	for _, family := range slices.Sorted(maps.Keys(g.Firmware)) {
		levels := attest.Levels(g.Firmware[family])
		text := fmt.Sprintf("%.20q from %v", family, levels)
		accepted = append(accepted, text)
		own, known := attest.DefaultFirmware()[family]
		isLower := levels.Boot < own.Boot || levels.TEE < own.TEE || levels.SNP < own.SNP || levels.Microcode < own.Microcode
		if !known || isLower {
			lax = append(lax, text)
		}
	}
	const endOf9999 = 253402300799 // JSON has no later time
	k.Granted = time.Unix(int64(min(g.Time, endOf9999)), 0).UTC()
	age := fmt.Sprintf("it is dated %s, %s ago, and has %s",
		k.Granted.Format(time.DateOnly), phrase.Age(k.Granted), phrase.Count(len(g.RevocationLists), "revocation list"))
	switch {
	case g.Simulated:
		k.Add(KindGrant, Unprotected, "the owner accepts simulated processors, so every host can get the key; %s", age)
	case len(lax) > 0:
		k.Add(KindGrant, Weak, "the owner accepts processors that this version of form would refuse: %s; %s", strings.Join(lax, "; "), age)
	default:
		k.Add(KindGrant, OK, "the owner accepts %s; %s", cmp.Or(strings.Join(accepted, "; "), "no processor"), age)
	}
}

// checkConnection ties the connection that has brought the chain to the evidence.
func (k *checker) checkConnection(c *Chain, spec *appspec.Spec) {
	isSigned := c.Site != nil && slices.ContainsFunc(c.Evidence, func(e custody.Evidence) bool { return c.Site.IsSignedBy(e.GuestKey) })
	site := k.want.Site
	isItsName := names.IsSiteOf(site, spec.Name, spec.Owner) || reach.HasDomain(spec, site)
	switch {
	case k.fails("site's signature", c.Site != nil && !isSigned, KindSite, "no guest with evidence has signed the site's TLS key"):
	case site == "" && c.Site != nil:
		k.Add(KindSite, Unchecked, "a guest has made the TLS key %s; only a connection to its site shows who has that key now", pinOf(c.Site.Key))
	case site == "":
	case k.fails("site's name", !isItsName, KindSite, "%s serves the chain of another instance, %s.%s", site, spec.Name, names.Label(spec.Owner)):
	case k.fails("site's key", c.Site == nil || !bytes.Equal(k.want.SiteKey, c.Site.Key), KindSite, "%s", describeForeignKey(site, k.want.SiteKey)):
	case k.Holds():
		k.isLive, k.SiteKey = true, pinOf(k.want.SiteKey)
		verdict, distrust := OK, ""
		if k.has(Unprotected) {
			verdict = Unprotected
		}
		if k.want.Distrust != "" {
			distrust = "; browsers refuse its certificate, which " + k.want.Distrust
		}
		k.Add(KindSite, verdict, "this connection to %s has the guest's own TLS key, %s%s", site, k.SiteKey, distrust)
	}
}

func describeForeignKey(site string, key []byte) string {
	if key == nil {
		return "the chain has not come directly from " + site + " by TLS; use its address with https://"
	}
	return "the connection to " + site + " ends outside the guest, at a key that the guest has not signed: " + pinOf(key)
}

// pinOf names a key as curl's --pinnedpubkey does.
func pinOf(key []byte) string {
	sum := sha256.Sum256(key)
	return "sha256//" + base64.StdEncoding.EncodeToString(sum[:])
}

func listVariables(env map[string]string) string {
	list := lists.Map(slices.Sorted(maps.Keys(env)), func(name string) string {
		if variable.IsSealed(env[name]) {
			return name
		}
		return name + "=" + env[name]
	})
	return listOrNone(list)
}

// listOrNone quotes each word, because the owner has chosen it.
func listOrNone(words []string) string {
	if len(words) == 0 {
		return "(none)"
	}
	return fmt.Sprintf("%q", words)
}
