package run

import (
	"slices"
	"strings"
	"testing"
)

func TestEphemeralPaths(t *testing.T) {
	for name, ok := range map[string]bool{
		"/": true, "/app/cache": true, "/my files": true, "/" + strings.Repeat("a", 254): true,
		"": false, "cache": false, "/app/": false, "/app/../etc": false, "//app": false, "/" + strings.Repeat("a", 255): false,
		"/app/*": false, "/a?": false, "/[a]": false, "/a\nb": false, "/a\x00": false,
	} {
		if err := (Settings{Ephemeral: []string{name}}).Check(); (err == nil) != ok {
			t.Errorf("%q: %v", name, err)
		}
	}
	var s Settings
	for n := 1; n <= MaxEphemeral+1; n++ {
		s.Ephemeral = WithEphemeral(s.Ephemeral, "/"+strings.Repeat("a", n))
		if err := s.Check(); (err == nil) != (n <= MaxEphemeral) {
			t.Errorf("%d paths: %v", n, err)
		}
	}
}

func TestWithEphemeralSortsACopy(t *testing.T) {
	stored := []string{"/b", "/d", "/spare"}
	for name, want := range map[string][]string{"/a/": {"/a", "/b", "/d"}, "/b/.": {"/b", "/d"}} {
		if got := WithEphemeral(stored[:2], name); !slices.Equal(got, want) || !slices.Equal(stored, []string{"/b", "/d", "/spare"}) {
			t.Errorf("with %q: %q, want %q; the given list is now %q", name, got, want, stored)
		}
	}
}

func TestOnlyTheWholeDiskMakesAnAppEphemeral(t *testing.T) {
	for list, want := range map[string]bool{"": false, "/app": false, "/": true, "/ /app": true} {
		if got := (Settings{Ephemeral: strings.Fields(list)}).IsEphemeral(); got != want {
			t.Errorf("%q: %v", list, got)
		}
	}
}

func TestMountedPaths(t *testing.T) {
	s := Settings{Volumes: []Volume{{Path: "/data"}}, Mounts: []Mount{{Path: "/scratch"}}}
	s.Data.Views = []View{{Path: "/etc/app.conf"}}
	if got, want := s.MountedPaths(), []string{"/data", "/scratch", "/etc/app.conf"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
