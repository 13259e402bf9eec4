package grant

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/fogvm/confidential/attest"
	"github.com/formthefog/formation/fogvm/confidential/attest/hardware"
	"github.com/formthefog/formation/fogvm/confidential/attest/simulated"
	"github.com/formthefog/formation/fogvm/confidential/custody"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func TestBadFlagsAreRefused(t *testing.T) {
	var o Options
	for _, text := range []string{"Genoa", "Genoa=1.2.3", "Genoa=1.2.3.256", "Genoa-=1.2.3.4", "Turin=1.2.3.4", ""} {
		if o.AddFirmware(text) == nil {
			t.Errorf("--min-firmware %q is accepted", text)
		}
	}
	if o.AddChip("abcd") == nil || o.AddPlainPeer("No Name") == nil || !o.IsZero() {
		t.Errorf("%+v", o)
	}
	if err := o.AddFirmware("genoa-"); err != nil {
		t.Fatal(err)
	}
	if _, err := o.Apply(custody.NewGrant(1, false)); err == nil {
		t.Error("a grant without a family is accepted")
	}
}

func TestFlagsEditACopy(t *testing.T) {
	var o Options
	before := &appspec.Grant{Firmware: custody.NewGrant(1, false).Firmware, PlainPeers: []string{"cache", "web"}}
	printed := before.String()
	for _, err := range []error{o.AddPlainPeer("web-"), o.AddPlainPeer("api"), o.AddChip(strings.Repeat("ab", 64)), o.AddFirmware("Genoa=1.2.3.010")} {
		if err != nil {
			t.Fatal(err)
		}
	}
	want := [][2]string{{"min firmware", "Genoa=1.2.3.10"}, {"chips", strings.Repeat("ab", 64)}, {"plain peers", "api cache"}}
	if got := Describe(must(o.Apply(before))); !slices.Equal(got, want) || before.String() != printed {
		t.Errorf("%q; the original is now %v", got, before)
	}
}

func TestSlotsThatAreScaledAwayMayStartAnew(t *testing.T) {
	before := appspec.Spec{Replicas: 3, Grant: &appspec.Grant{}, Labels: map[string]string{nodelabel.Volumes: nodelabel.VolumesKept}}
	AllowOlder(&before, 0, 1)
	after := before
	after.Replicas = 1
	Follow(before, &after)
	if got := after.Grant; got.Slot(0).Rewinds != 1 || !got.Slot(0).Filled || got.Slot(1).Rewinds != 2 || got.Slot(1).Filled || got.Slot(2).Rewinds != 1 {
		t.Errorf("%+v", got.Slots)
	}
}

func TestMarksEndWithTheCopiesButVolumesStayFilled(t *testing.T) {
	before := appspec.Spec{
		Replicas: 2, Replicate: appspec.ReplicateSync, Grant: &appspec.Grant{},
		Labels: map[string]string{nodelabel.Volumes: nodelabel.VolumesKept},
	}
	RequireData(&before, 0)
	off := before
	off.Replicate = appspec.ReplicateOff
	Follow(before, &off)
	on := off
	on.Replicate = appspec.ReplicateSync
	Follow(off, &on)
	if got := on.Grant; got.Slot(0).Rewinds != 1 || !got.Slot(0).Filled || got.Slot(1).Rewinds != 1 || got.Slot(1).Filled {
		t.Errorf("%+v", got.Slots)
	}
}

func TestRefreshKeepsTheNewestListAndATimeAtWhichItHolds(t *testing.T) {
	const day = 24 * time.Hour
	chip, now := must(simulated.New(simulated.Options{Unmarked: true})), time.Now().Truncate(time.Second)
	chain := must(chip.Attest(attest.Expected{})).Certificates[1:]
	old, current := must(chip.RevocationList(now.Add(-9*day), now.Add(-2*day), false)), must(chip.RevocationList(now.Add(-day), now.Add(day), false))
	forged := must(chip.RevocationList(now, now.Add(9*day), false))
	forged[len(forged)-1] ^= 1
	for name, tc := range map[string]struct {
		has, offered, want [][]byte
		time               time.Time
	}{
		"no list":       {nil, nil, nil, now},
		"a first list":  {nil, [][]byte{old, current}, [][]byte{current}, now},
		"a newer list":  {[][]byte{old}, [][]byte{current}, [][]byte{current}, now},
		"an older list": {[][]byte{current}, [][]byte{old}, [][]byte{current}, now},
		"a forged list": {[][]byte{old}, [][]byte{forged}, [][]byte{old}, now.Add(-2 * day)},
	} {
		g := custody.NewGrant(1, false)
		g.RevocationLists = tc.has
		got, isCurrent, err := Refresh(g, now, tc.offered, hardware.Cache{Dir: t.TempDir(), Chain: chain})
		if err != nil || !slices.EqualFunc(got.RevocationLists, tc.want, slices.Equal) || int64(got.Time) != tc.time.Unix() || isCurrent != (tc.want != nil && tc.time.Equal(now)) {
			t.Errorf("%s: %d lists, time %d, current %t, %v", name, len(got.RevocationLists), got.Time, isCurrent, err)
		}
	}
}
