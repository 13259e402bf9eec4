package projectbackup

import (
	"crypto/ed25519"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/backups"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/backup"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/place"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/series"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/stmt"
)

// saved describes the only backup of an instance of the project blog.
type saved struct {
	service, shares, members string
	restored, noVolumes      bool
}

// listSaved returns backups that are an hour apart. Their instances' IDs consist of a, b and so on.
func listSaved(t *testing.T, all []saved) *backups.List {
	key, dir := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)), t.TempDir()
	madeAt := func(n int) time.Time { return time.Unix(int64(n+1)*3600, 0) }
	for n, s := range all {
		id := strings.Repeat(string(rune('a'+n)), 32)
		m := backup.Describe(appspec.Spec{
			ID:   id,
			Name: "blog-" + s.service, Replicas: 1,
			Env: map[string]string{
				appinfo.ProjectVariable: "blog", appinfo.ServiceVariable: s.service, names.ServicesVariable: s.shares,
			},
		}, 0)
		m.NoVolumes, m.Schedule = s.noVolumes, &backup.Schedule{Keep: series.Keep{Last: 1}, Project: map[string]string{}}
		for name := range strings.FieldsSeq(s.members) {
			m.Schedule.Project["blog-"+name] = id
		}
		if s.restored {
			m.Restored = madeAt(n)
		}
		to := series.Series{Place: place.Folder{Dir: dir}, Owner: stmt.KeyOf(key), Instance: id, Key: series.DeriveKey(key, id)}
		if _, err := to.Write(t.Context(), key, false, func(string) (series.Source, error) {
			text, err := m.Encode()
			return series.Source{Name: m.Name, Manifest: text, MayBeginAnew: true}, err
		}); err != nil {
			t.Fatal(err)
		}
	}
	l, err := backups.ListIn(t.Context(), place.Address{To: dir}, key)
	if err != nil {
		t.Fatal(err)
	}
	for n := range l.Backups {
		l.Backups[n].Made = madeAt(n)
	}
	return l
}

func TestChoiceOfAProjectsBackups(t *testing.T) {
	for _, tt := range []struct {
		name  string
		place []saved
		want  string // the instances, and the services that lack backups
	}{
		{"each has its own schedule", []saved{{service: "db"}, {service: "web"}}, "ab[]"},
		{"one has left", []saved{{service: "old", members: "db old"}, {service: "db", members: "db"}}, "b[]"},
		{"one has no backup", []saved{{service: "db", members: "db web"}}, "a[blog-web]"},
		{"one has joined a VM", []saved{{service: "proxy", noVolumes: true}, {service: "web", shares: "web:web,proxy"}}, "b[]"},
		{"one has left a VM", []saved{{service: "web", shares: "web:web,proxy"}, {service: "proxy", noVolumes: true, members: "web proxy"}}, "ba[]"},
		{"it was rebuilt", []saved{{service: "db"}, {service: "db", restored: true}}, "b[]"},
		{"it began empty", []saved{{service: "db"}, {service: "db"}}, "refused"},
		{"it began without its settings", []saved{{service: "web", noVolumes: true}, {service: "web", noVolumes: true}}, "refused"},
		{"it began empty under another name", []saved{{service: "web", shares: "web:web,proxy"}, {service: "proxy", shares: "proxy:web,proxy"}}, "refused"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			all, lacking, err := chooseBackups(t.Context(), *listSaved(t, tt.place), "blog", nil)
			got := ""
			for _, ch := range all {
				got += ch.backups[0].Instance[:1]
			}
			got += fmt.Sprint(lacking)
			if client.ExitCode(err) == api.ExitUsage {
				got = "refused"
			}
			if got != tt.want {
				t.Errorf("got %s, want %s: %v", got, tt.want, err)
			}
		})
	}
}

func TestAServicesNameFindsTheBackupOfItsVM(t *testing.T) {
	l := listSaved(t, []saved{{service: "nginx", shares: "nginx:php,nginx"}, {service: "db"}})
	l.KeepOnly(client.Ref{Name: "blog-php", Slot: -1})
	if b, err := l.Newest(""); err != nil || b.Name != "blog-nginx" {
		t.Errorf("got the backup of %q: %v", b.Name, err)
	}
}
