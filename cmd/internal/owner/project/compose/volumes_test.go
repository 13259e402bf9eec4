package compose

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

// Whatever the file mounts at two paths, each name shows its own data, now and when it returns. The image has a volume
// at one of the paths.
func TestVolumeIsKnownByItsName(t *testing.T) {
	rapid.Check(t, func(r *rapid.T) {
		var packs map[string]*rootnode.Root
		places, sharesAt := map[string]string{}, rapid.IntRange(0, 5).Draw(r, "the step at which a second service joins")
		for step := range 5 {
			sources := rapid.Permutation([]string{"aa", "bb", "./m", ""}).Draw(r, "sources")
			mounted := map[string]string{"/image": sources[0], "/data": sources[1]}
			if step == 0 { // anonymous data would take the first name that is mounted at its path
				mounted["/image"], mounted["/data"] = "aa", "bb"
			}
			var mounts []string
			for _, target := range sortedKeys(mounted) {
				if mounted[target] != "" {
					mounts = append(mounts, mounted[target]+":"+target)
				}
			}
			services := []string{"a: {volumes: [" + strings.Join(mounts, ", ") + "]}"}
			if step >= sharesAt {
				services = append(services, "b: {network_mode: 'service:a'}")
			}
			next := releaseAll(t, sharingFile(services...), packs, "a")
			if next == nil { // the file has moved a mount
				continue
			}
			if again := releaseAll(t, sharingFile(services...), next, "a"); !slices.Equal(describePacks(again), describePacks(next)) {
				r.Fatalf("a second form up of %q changes\n%v\nto\n%v", services, describePacks(next), describePacks(again))
			}
			for _, target := range sortedKeys(mounted) {
				name, place := mounted[target], findData(next, "a", target)
				if name == "" && target == "/data" {
					continue
				}
				if name != "" && places[name] == "" && places[""] == place {
					delete(places, "")
				}
				for other, at := range places {
					if (other == name) != (at == place) || place == "" {
						r.Fatalf("%q is at %q after %q, and %q was at %q", name, place, services, other, at)
					}
				}
				places[name] = place
			}
			packs = next
		}
	})
}

func TestAnonymousVolumeReturnsInASharedVM(t *testing.T) {
	const named, anonymous = "a: {volumes: [aa:/image]}", "a: {}"
	before := releaseAll(t, sharingFile(anonymous), releaseAll(t, sharingFile(named), nil, "a"), "a")
	after := releaseAll(t, sharingFile(anonymous, "b: {network_mode: 'service:a'}"), releaseAll(t, sharingFile(named), before, "a"), "a")
	expectEqual(t, "the data at /image", findData(after, "a", "/image"), findData(before, "a", "/image"))
}

func TestNewVolumeStandsBesideTheEarlierOne(t *testing.T) {
	first := releaseAll(t, sharingFile("a: {volumes: [aa:/data]}"), nil, "")
	both := releaseAll(t, sharingFile("a: {volumes: [bb:/data, aa:/old]}"), first, "")
	if was, now := findData(first, "a", "/data"), findData(both, "a", "/data"); now == "" || now == was || findData(both, "a", "/old") != was {
		t.Errorf("aa was at %s, and the packs are %v", was, describePacks(both))
	}
}

func TestVolumesOfEarlierPacksKeepTheirData(t *testing.T) {
	// As bac285a6 stored aa:/data, and a volume at /gone that the file had removed.
	old := rootnode.RunConfig{Labels: []rootnode.EnvVar{{Key: "formation.volume:/data", Value: "aa"}, {Key: "formation.retired:/gone"}},
		Volumes: []run.Volume{{Path: "/data", Bytes: 5 << 30}}}
	packs := map[string]*rootnode.Root{"shop-a": {Run: old}}
	for _, mounts := range []string{"aa:/data", "cc:/data", "aa:/data, bb:/gone"} {
		packs = releaseAll(t, sharingFile("a: {volumes: ["+mounts+"]}"), packs, "")
	}
	expectEqual(t, "places", []string{findData(packs, "a", "/data"), findData(packs, "a", "/gone")}, []string{"shop-a:%2Fdata", "shop-a:%2Fgone"})
}

func TestVolumeOfAnAbandonedReleaseKeepsItsName(t *testing.T) {
	packs := releaseAll(t, sharingFile("a: {volumes: [aa:/data]}"), nil, "")
	abandoned := releaseAll(t, sharingFile("a: {volumes: [aa:/data, bb:/new]}"), packs, "")
	var err error
	packs["shop-a"].Run, err = AddHomes(packs["shop-a"].Run, abandoned["shop-a"].Run)
	check(t, err)
	for name, want := range map[string]bool{"bb": true, "cc": false} {
		next := releaseAll(t, sharingFile("a: {volumes: [aa:/data, "+name+":/new]}"), packs, "")
		expectEqual(t, name+" has the data of bb", findData(next, "a", "/new") == findData(abandoned, "a", "/new"), want)
	}
}

func TestVolumeReachesAnotherServiceThroughASharedVM(t *testing.T) {
	packs := releaseAll(t, sharingFile("a: {volumes: [aa:/data]}", "b: {}"), nil, "")
	place, moved := findData(packs, "a", "/data"), sharingFile("a: {}", "b: {volumes: [aa:/data]}")
	for _, from := range []map[string]*rootnode.Root{packs, releaseAll(t, sharingFile("a: {}", "b: {}"), packs, "")} {
		if next := releaseAll(t, moved, from, ""); next != nil {
			t.Errorf("b starts without the data of aa: %v", describePacks(next))
		}
		shared := releaseAll(t, sharingFile("a: {volumes: [aa:/data]}", "b: {volumes: [aa:/data]}"), from, "")
		expectEqual(t, "the data of b", findData(releaseAll(t, moved, shared, ""), "b", "/data"), place)
	}
}

func TestRenamedMemberKeepsTheVolumeOfItsImage(t *testing.T) {
	const file = "%s: {volumes: [aa:/data]}"
	before := releaseAll(t, sharingFile(fmt.Sprintf(file, "a"), fmt.Sprintf(file, "b")), nil, "bc")
	after := releaseAll(t, sharingFile(fmt.Sprintf(file, "a"), fmt.Sprintf(file, "c")), before, "bc")
	if was := findData(before, "b", "/image"); was == "" || findData(after, "c", "/image") != was {
		t.Errorf("b had %q, and the packs are %v", was, describePacks(after))
	}
}

func TestRenamedMemberKeepsItsFilesOutsideVolumes(t *testing.T) {
	const db = "a: {volumes: [aa:/data], command: db}"
	for name, steps := range map[string][]struct{ services, folders string }{
		"by its mount, and back": {
			{"b: {volumes: [aa:/data], command: one}", ""},
			{"c: {volumes: [aa:/data], command: two}", "b=c c=b"},
			{"c: {volumes: [aa:/data], command: two}; b: {volumes: [aa:/data]}", "b=c c=b"},
			{"d: {volumes: [aa:/data], command: two}; b: {volumes: [aa:/data]}", "b=c c=d d=b"},
		},
		"by its command, with its replicas": {
			{"b: {network_mode: 'service:a', scale: 2}", ""},
			{"c: {network_mode: 'service:a', scale: 2}", "b=c b-2=c-2 c=b c-2=b-2"},
			{"b: {network_mode: 'service:a', scale: 2}", ""},
		},
		"two at once": {
			{"b: {volumes: [aa:/data], command: one}; c: {volumes: [aa:/data], command: two}", ""},
			{"d: {volumes: [aa:/data], command: two}; e: {volumes: [aa:/data], command: one}", "b=e c=d d=c e=b"},
		},
		"a service that returns has its own": {
			{"b: {volumes: [aa:/data]}; c: {volumes: [aa:/data]}", ""},
			{"c: {volumes: [aa:/data]}", ""},
			{"b: {volumes: [aa:/data]}", ""},
		},
	} {
		var packs map[string]*rootnode.Root
		for _, step := range steps {
			file := sharingFile(append(strings.Split(step.services, "; "), db)...)
			for range 2 {
				packs = releaseAll(t, file, packs, "")
				expectEqual(t, name+": "+step.services, labelOf(packs["shop-a"].Run, guestwire.ServiceFoldersLabel), step.folders)
			}
		}
	}
}

func TestFolderThatAnotherServiceHasLeftTiesNoServiceToItsVM(t *testing.T) {
	packs := releaseAll(t, sharingFile("a: {volumes: [./m:/m]}", "b: {}", "c: {}"), nil, "b")
	packs = releaseAll(t, sharingFile("a: {}", "b: {}", "c: {}"), packs, "b")
	file := sharingFile("a: {volumes: [aa:/data]}", "b: {volumes: [./m:/m]}", "c: {volumes: [aa:/data]}")
	packs = releaseAll(t, file, packs, "b")
	if again := releaseAll(t, file, packs, "b"); again == nil || findData(again, "b", "/m") != findData(packs, "b", "/m") {
		t.Errorf("a second form up changes %v to %v", describePacks(packs), describePacks(again))
	}
}
