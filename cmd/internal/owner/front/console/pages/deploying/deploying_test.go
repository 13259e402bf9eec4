package deploying

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/front/console/route"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func touch(t *testing.T, dir string, names ...string) {
	for _, name := range names {
		must(t, os.MkdirAll(filepath.Dir(filepath.Join(dir, name)), 0o755))
		must(t, os.WriteFile(filepath.Join(dir, name), nil, 0o644))
	}
}

func TestOnlyFilesBelowTheFolderAreSources(t *testing.T) {
	top := t.TempDir()
	dir := filepath.Join(top, "work")
	touch(t, top, "outside/Formfile", "outside/compose.yaml", "outside/web.tar")
	touch(t, dir, "Formfile", "Formfile.lock", "Dockerfile", "api/Dockerfile", "api/Dockerfile.prod", "shop/compose.yaml", "shop/compose.override.yaml",
		".git/Formfile", "node_modules/x/Dockerfile", "linked/notes", "api/web.tar")
	must(t, os.Symlink("../outside", filepath.Join(dir, "link")))
	must(t, os.Symlink("../../outside/Formfile", filepath.Join(dir, "linked/Formfile")))
	must(t, os.Symlink("../../outside/web.tar", filepath.Join(dir, "linked/web.tar")))
	got, err := findSources(t.Context(), dir)
	must(t, err)
	want := Sources{Folder: dir, Images: []string{"./api/web.tar"},
		Builds: []Source{{"Dockerfile", ".", []string{"Dockerfile"}}, {"Formfile", ".", []string{}},
			{"api/Dockerfile", "./api", []string{}}, {"api/Dockerfile.prod", "./api", []string{"api/Dockerfile.prod"}}},
		Projects: []Source{{"shop/compose.yaml", "./shop", []string{"shop/compose.yaml", "shop/compose.override.yaml"}}}}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v\nwant %+v", got, want)
	}
	s := &server{machine: route.Machine{Folder: dir}}
	t.Chdir(dir)
	for _, kind := range []string{"folder", "image", "cid", "other"} {
		for _, source := range []string{"../outside", "../outside/Formfile", top + "/outside", top + "/outside/Formfile", "link", "link/Formfile", "linked/Formfile", "-", "",
			"../outside/web.tar", top + "/outside/web.tar", "link/web.tar", "linked/web.tar", "/api/web.tar"} {
			if err := s.setSource(t.Context(), &packer.Request{}, ShipRequest{Kind: kind, Source: source}); err == nil {
				t.Errorf("%q is accepted as a source of kind %s", source, kind)
			}
		}
	}
	for _, source := range []string{"api/web.tar", "./api/web.tar"} {
		var build packer.Request
		if err := s.setSource(t.Context(), &build, ShipRequest{Kind: "image", Source: source}); err != nil || build.Source != filepath.Join(dir, "api/web.tar") {
			t.Errorf("the image file %s gives %q: %v", source, build.Source, err)
		}
	}
	for _, source := range []string{"../outside/compose.yaml", "link/compose.yaml", "-"} {
		if _, err := s.planDown(t.Context(), nil, ProjectRequest{Source: source}); client.ExitCode(err) != api.ExitNotFound {
			t.Errorf("compose file %q: %v", source, err)
		}
	}
}

func TestTheSearchForSourcesIsBounded(t *testing.T) {
	wide, deep := t.TempDir(), t.TempDir()
	for n := range maxSources + 1 {
		touch(t, wide, fmt.Sprintf("app%d/Formfile", n))
	}
	touch(t, deep, strings.Repeat("a/", maxDepth)+"Formfile", strings.Repeat("a/", maxDepth+1)+"Formfile")
	for dir, want := range map[string]int{wide: maxSources, deep: 1} {
		if got, err := findSources(t.Context(), dir); err != nil || len(got.Builds) != want || !got.Partial {
			t.Errorf("found %d, want %d; partial: %t; %v", len(got.Builds), want, got.Partial, err)
		}
	}
}

func TestAHeldPlanIsAppliedOnceAndOnlyForAWhile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, applied := &server{held: heldPlans{lifetime: planLifetime}}, 0
		count := func(context.Context, *client.Client) error { applied++; return nil }
		expect := func(what, id, typed string, want int, isStale bool) {
			t.Helper()
			applied = 0
			_, err := s.apply(t.Context(), nil, ApplyRequest{id, typed})
			if applied != want || (err == nil) != (want == 1) || isStale != (err != nil && client.Code(err) == codeStalePlan) {
				t.Errorf("%s: applied %d times: %v", what, applied, err)
			}
		}
		id := s.hold("web", []App{{}, {Losses: []string{"its disk"}}}, count).ID
		expect("without the name", id, "", 0, false)
		expect("with the name", id, "web", 1, false)
		expect("again", id, "web", 0, true)

		var ids []string
		for range maxHeldPlans + 1 {
			ids = append(ids, s.hold("web", nil, count).ID)
		}
		expect("the oldest of too many", ids[0], "", 0, true)
		time.Sleep(planLifetime - time.Second)
		expect("in time", ids[1], "", 1, false)
		time.Sleep(2 * time.Second)
		expect("too late", ids[2], "", 0, true)
	})
}

func TestMistakesInOptionsNameTheirFlagAndNoSecret(t *testing.T) {
	for want, r := range map[string]ShipRequest{
		`--replicas "0"`:              {Flags: []Flag{{"replicas", "0"}}},
		`--volume "data"`:             {Flags: []Flag{{"volume", "data"}}},
		`--domain`:                    {Flags: []Flag{{"domain", "no name"}}},
		`--env "A"`:                   {Flags: []Flag{{"env", "A"}}},
		`--name`:                      {Flags: []Flag{{"name", "Web"}}},
		`--keep-disk "false"`:         {Flags: []Flag{{"keep-disk", "false"}}},
		`cannot be combined`:          {Flags: []Flag{{"keep-disk", ""}, {"new-disk", ""}}},
		`has no option "file"`:        {Flags: []Flag{{"file", "../Formfile"}}},
		`secret TOKEN is given twice`: {Secrets: []Secret{{"TOKEN", "tulip", true}, {"TOKEN", "tulip", false}}},
		`secret TOKEN has no value`:   {Secrets: []Secret{{"TOKEN", "", true}}},
		`zero byte`:                   {Secrets: []Secret{{"TOKEN", "tulip\x00", true}}},
	} {
		_, _, err := readShipFlags(r.Flags, r.Secrets)
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "tulip") || client.ExitCode(err) != api.ExitUsage {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}

func TestFewerReplicasAndChangedVolumesAreLosses(t *testing.T) {
	for want, p := range map[string]*ship.Plan{
		"": {Before: appspec.Spec{Policy: appspec.Policy{Replicas: 1}}, After: appspec.Spec{Policy: appspec.Policy{Replicas: 2}}},
		"db loses 2 replicas, and the data that only they have.": {Before: appspec.Spec{
			Policy: appspec.Policy{Replicas: 3},
		}, After: appspec.Spec{
			Policy: appspec.Policy{Replicas: 1},
		}},
		"db can no longer see the data in its volume /data.":                                         {LeftVolumes: []string{"/data"}},
		"If /data was a volume before, its data of that time hides what db has written there since.": {CoveredFolders: []string{"/data"}},
	} {
		p.After.Name, p.Root = "db", &rootnode.Root{}
		if got := strings.Join(listLosses(p), " "); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestAPlanShowsNoPlaceholderOfASecretArgument(t *testing.T) {
	hidden, _ := run.HideArgument(0)
	if got := showCommand([]string{"httpd", hidden, hidden}); got != "httpd, with 2 secret arguments" {
		t.Errorf("got %q", got)
	}
}

func TestANewReleaseStartsFromTheImageThatTheUserTyped(t *testing.T) {
	for shown, want := range map[string]string{
		"docker.io/library/nginx:1.27@sha256:ab": "nginx:1.27", "host:5000/web@sha256:ab": "host:5000/web@sha256:ab", "Dockerfile": "", "": "",
		"redis:1@sha256:ab": "", "acme/web:1@sha256:ab": "", "localhost/web:1@sha256:ab": "", // from image files
	} {
		if got := imageToType(shown); got != want {
			t.Errorf("%q gives %q", shown, got)
		}
	}
}
