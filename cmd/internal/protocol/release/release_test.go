package release

import (
	"cmp"
	"crypto/ed25519"
	"crypto/sha256"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/authors"
	"github.com/formthefog/formation/crdt/statesync"
	"github.com/formthefog/formation/crdt/stmt"
)

// A new field of appspec.Settings must pass this test.
func TestEverySettingIsSignedShownAndUndone(t *testing.T) {
	const pack = "bafyreigdyrzt5sfp7udm7hu76uh7y26nf3efuylqabf3oclgtqy55fbzdi"
	before := appspec.Spec{Pack: pack, MemoryBytes: 1 << 30, Phase: appspec.PhaseRunning}
	samples := map[string]any{
		"Pack":        "bafyreiga2o5b2veasi7upx4pb7ilozfu3vchetin6gqavqbi3ea64jpaum",
		"Reservation": appspec.Reservation{Bytes: 1 << 29, Of: 1 << 30},
		"MemoryBytes": 2 << 30,
	}
	byKind := map[reflect.Kind]any{reflect.String: "a", reflect.Slice: []string{"a"}, reflect.Bool: true}
	reread := func(s appspec.Spec) appspec.Spec {
		raw, err := crdt.EncodeSpec(s)
		if err == nil {
			s, err = crdt.DecodeSpec(raw)
		}
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	for f := range reflect.TypeFor[appspec.Settings]().Fields() {
		set := before
		sample := cmp.Or(samples[f.Name], byKind[f.Type.Kind()], any(2))
		reflect.ValueOf(&set.Settings).Elem().FieldByIndex(f.Index).Set(reflect.ValueOf(sample).Convert(f.Type))
		if !reflect.DeepEqual(reread(set).Settings, set.Settings) {
			t.Errorf("%s is not signed: add it to settingKeys in crdt/appspec/settings.go", f.Name)
		}
		if len(Diff(before, set)) == 0 {
			t.Errorf("form releases would not show a change of %s: add it to describeSettings in diff.go", f.Name)
		}
		if f.Tag.Get("cbor") == "-" {
			continue
		}
		if set.ReleaseID() == before.ReleaseID() {
			t.Errorf("a change of %s would get no trial: add it to ReleaseID in crdt/appspec/settings.go", f.Name)
		}
		isImplied := f.Name == "Pack" || f.Name == "DiskBytes" // without a Disk, they name the disk, and a new one boots anyway
		if set.RestartToken() == before.RestartToken() && !isImplied {
			t.Errorf("a change of %s would restart no VM: add it to RestartToken in crdt/appspec/settings.go", f.Name)
		}
		isSize := f.Name == "MemoryBytes" || f.Name == "DiskBytes" // a host can give less anyway
		if set.LaunchDigest() == before.LaunchDigest() && f.Name != "Pack" && !isSize {
			t.Errorf("the evidence of a confidential guest would not show %s: add it to LaunchDigest in crdt/appspec/settings.go", f.Name)
		}
		next := before
		if err := next.SetFallback(&set, nil, time.Minute); err != nil {
			t.Fatal(err)
		}
		next = reread(next)
		if previous, _ := next.Previous(); !reflect.DeepEqual(previous.Settings, set.Settings) {
			t.Errorf("the nodes would return to %+v, want %+v", previous.Settings, set.Settings)
		}
	}
}

func TestApplyingAReleaseKeepsPolicyAndOrders(t *testing.T) {
	spec := func(release, rest string) appspec.Spec {
		return appspec.Spec{
			Pack: release, Disk: release + ".0",
			Region:  rest,
			HeldFor: []string{rest},
			Env:     map[string]string{release: "1", "FORM_STOPPED": rest},
			Labels:  map[string]string{"formd.volumes": release, "formd.passwords": rest, "formd.jobs": "run"},
			Jobs:    map[string]appspec.Job{"of-" + release: {FromPack: true}, rest: {}},
			Domains: []string{rest + ".added.test", release + ".test file"},
		}
	}
	got := spec("new", "new")
	Of(spec("old", "old")).ApplyTo(&got)
	if !reflect.DeepEqual(got, spec("old", "new")) {
		t.Errorf("got  %+v\nwant %+v", got, spec("old", "new"))
	}
}

func TestADiffLeavesTheCommandsOfJobsAlone(t *testing.T) {
	s := appspec.Spec{Jobs: map[string]appspec.Job{"cron": {FromPack: true, Command: []string{"php cron.php"}}}}
	if changes := Diff(s, s); len(changes) > 0 || s.Jobs["cron"].Command[0] != "php cron.php" {
		t.Errorf("got the changes %v, and the job %q", changes, s.Jobs["cron"].Command)
	}
}

func TestSecretsGoBackUnlessTheOwnerHasRotatedThem(t *testing.T) {
	parse := func(text string) (list []crdt.Secret) {
		for entry := range strings.FieldsSeq(text) {
			name, _, _ := strings.Cut(entry, "=")
			list = append(list, crdt.Secret{Name: name, Sum: sha256.Sum256([]byte(entry)), Box: []byte(entry)})
		}
		return list
	}
	// Each step lists all secrets after a release, or with ! after form secret. The result is that for the first release.
	for steps, want := range map[string]string{
		"K=a; K=b L=c; L=d":   "K=a",
		"K=a; K=b; !K=c":      "K=c",
		"K=a; K=b; !K=c; K=d": "K=c",
		"K=a; !K=c; K=d":      "K=c",
		"K=a; K=b; !K=b L=c":  "K=a L=c",
		"K=a; K=b; !":         "",
		"K=a; ; K=b; !":       "",
		"formation.site-password=a; formation.site-password=b":      "formation.site-password=b",
		"formation.env.0=a formation.env.1=a; formation.env.0=b; !": "",
	} {
		var h History
		var now []crdt.Secret
		for step := range strings.SplitSeq(steps, "; ") {
			text, isByHand := strings.CutPrefix(step, "!")
			if !isByHand {
				h = h.With(crdt.Record{Secrets: ChangedSecrets(now, parse(text))})
			}
			now = parse(text)
		}
		if got, _ := h.SecretsAt(0, now); !reflect.DeepEqual(got, parse(want)) {
			t.Errorf("%s: got %v, want %s", steps, got, want)
		}
	}
}

func TestHistoryHasRisingNumbersAndEndsWithTheSpec(t *testing.T) {
	owner, ci := stmt.Key{1}, stmt.Key{2}
	record := func(signer stmt.Key, number int, pack string) crdt.Record {
		return crdt.Record{Signer: signer, Author: signer, Number: number, Verb: "ship", Spec: appspec.Spec{Settings: appspec.Settings{Pack: pack}}}
	}
	records := []crdt.Record{record(owner, 1, "a"), record(owner, 2, "b"), record(ci, 2, "at-once"), record(ci, 1<<30, "forged")}
	got := ""
	h := ReadHistory(records, appspec.Spec{Owner: owner, Generation: 4, Pack: "merged"}, nil)
	if at := h.FindPrevious(nil); at != 0 {
		t.Errorf("a rollback leads to index %d, and not before the releases that have merged", at)
	}
	for _, r := range h {
		got += fmt.Sprintf("%d:%s ", r.Number, r.Spec.Pack)
	}
	if want := "1:a 2:b 3:at-once 4:merged "; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestAReleaseWithTwoRecordsCountsOnceInEitherOrder(t *testing.T) {
	spec := appspec.Spec{Pack: "a"}
	shipped, standIn := crdt.Record{Number: 1, Verb: "ship", Spec: spec}, crdt.Record{Number: 1, Spec: spec}
	for _, records := range [][]crdt.Record{{shipped, standIn}, {standIn, shipped}} {
		if h := ReadHistory(records, spec, nil); len(h) != 1 || h[0].Verb != "ship" {
			t.Errorf("got %+v", h)
		}
	}
}

func TestNodesKeepEarlierPacksAndThoseOfRecentDeletions(t *testing.T) {
	const first, second = "bafyreigdyrzt5sfp7udm7hu76uh7y26nf3efuylqabf3oclgtqy55fbzdi", "bafyreiga2o5b2veasi7upx4pb7ilozfu3vchetin6gqavqbi3ea64jpaum"
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	key, network, now := ed25519.NewKeyFromSeed(make([]byte, 32)), stmt.NewNetworkID("test", stmt.Key{}), time.Now()
	node, err := statesync.Open(statesync.ReplicaConfig{Dir: t.TempDir(), Key: key, Network: network, Engine: crdt.NewModel()})
	must(err)
	defer func() { must(node.Close()) }()
	submit := func(raws [][]byte, err error) {
		must(err)
		_, err = node.Submit(t.Context(), raws...)
		must(err)
	}
	expect := func(at time.Time, want ...string) {
		t.Helper()
		if got := PacksToKeep(node.View(), stmt.KeyOf(key), at); !slices.Equal(got, want) {
			t.Errorf("the node keeps %v, want %v", got, want)
		}
	}
	au, err := authors.New(key, network, nil)
	must(err)
	id, raws, err := au.Create(appspec.Spec{Name: "web", Pack: second})
	submit(raws, err)
	submit(au.SignRecord(crdt.Record{Number: 1, Spec: appspec.Spec{ID: id, Settings: appspec.Settings{Pack: first}}}))
	expect(now)
	must(node.SetNode(t.Context(), crdt.Node{Holds: []string{second}}))
	expect(now, first)
	submit(au.Delete(id))
	submit(au.SignRecord(crdt.Record{Number: 1, Time: now, Spec: appspec.Spec{ID: id, Settings: appspec.Settings{Pack: second}}, Deleted: true}))
	expect(now, second)
	expect(now.Add(deletedPackLife))
}
