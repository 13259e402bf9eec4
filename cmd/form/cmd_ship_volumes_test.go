package main

import (
	"fmt"
	"os"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/internal/testing/imagetest"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

// pushDatabases publishes acme/db:17 and acme/db:18, which has moved its volume to the parent folder as PostgreSQL has.
// acme/db:19 has moved it elsewhere, and acme/db:20 has none.
func pushDatabases(t *testing.T) {
	registry := imagetest.NewRegistry()
	t.Cleanup(registry.Close)
	t.Setenv(packer.MirrorsVariable, "*="+registry.Host)
	for tag, volumes := range map[string]map[string]struct{}{"17": {"/var/lib/db/data": {}}, "18": {"/var/lib/db": {}}, "19": {"/srv/db": {}}, "20": nil} {
		layer := imagetest.Must(imagetest.Layer(imagetest.Program("app", tag)))
		imagetest.Must(registry.Push("acme/db:"+tag, imagetest.Must(imagetest.Image(v1.Config{Cmd: []string{"/app"}, Volumes: volumes}, layer))))
	}
}

func (h *home) readRunConfig(pack string) (cfg rootnode.RunConfig) {
	_, c, _ := h.app()
	must(h.t, c.WithStore(h.t.Context(), func(s *store.Store) error {
		cfg = imagetest.Must(c.ReadPackRoot(h.t.Context(), s, pack)).Run
		return nil
	}))
	return cfg
}

// shipDatabase runs a command for the instance shop-db, and checks the volumes that the instance has afterwards.
func (h *composeHome) shipDatabase(line string, code int, volumes string) (talk string) {
	h.t.Helper()
	before := h.service("db").Generation
	got, _, talk := h.form(strings.Fields(line + " --timeout 1m")...)
	has := fmt.Sprint(ship.PathsOf(h.readRunConfig(h.service("db").Pack).Volumes))
	if got != code || has != volumes || code != 0 && (h.service("db").Generation != before || !strings.Contains(talk, "nothing was changed")) {
		h.t.Fatalf("form %s: exit %d with the volumes %s; want %d and %s\n%s", line, got, has, code, volumes, talk)
	}
	return talk
}

// findHintedFlags returns the flags that the hint with this beginning adds.
func findHintedFlags(talk, beginning string) string {
	_, rest, _ := strings.Cut(talk, "hint: "+beginning)
	line, _, _ := strings.Cut(rest, "\n")
	_, flags, _ := strings.Cut(line, "add:")
	return flags
}

func TestShipRefusesAnImageThatMovesItsVolume(t *testing.T) {
	h := newComposeHome(t)
	pushDatabases(t)
	const old, moved, upgrade = "[/var/lib/db/data]", "[/var/lib/db]", "ship acme/db:18 --name shop-db"
	h.shipDatabase("ship acme/db:17 --name shop-db", 0, old)
	_, built, _ := h.form("pack", "build", "acme/db:18")
	for _, line := range []string{"update shop-db acme/db:18", "update shop-db " + built, "update shop-db acme/db:20", upgrade + " --reset", upgrade + " --new-disk"} {
		h.shipDatabase(line, api.ExitUsage, old)
	}
	talk := h.shipDatabase(upgrade, api.ExitUsage, old)
	keep, drop := findHintedFlags(talk, "to keep the data mounted"), findHintedFlags(talk, "to start without that data")

	h.shipDatabase(upgrade+drop, 0, moved)
	if talk := h.shipDatabase(upgrade+drop, 0, moved); !strings.Contains(talk, "already up to date") {
		t.Errorf("the same command again:\n%s", talk)
	}
	h.shipDatabase("ship acme/db:17 --name shop-db --volume /var/lib/db:off", 0, old) // the first :off has not lasted
	h.shipDatabase("update shop-db --volume /var/lib/db/data:off", api.ExitUsage, old)

	h.shipDatabase(upgrade+keep, 0, "[/var/lib/db /var/lib/db/data]")
	h.shipDatabase(upgrade, 0, "[/var/lib/db /var/lib/db/data]")
	h.shipDatabase("rollback shop-db", 0, old)
}

func TestOwnersFileMayGiveUpOnlyItsOwnVolumes(t *testing.T) {
	skipUnlessCanCommit(t)
	for _, file := range []string{"Dockerfile", "Formfile"} {
		t.Run(file, func(t *testing.T) {
			h := newComposeHome(t)
			pushDatabases(t)
			shipFile := func(text string, code int, volumes string) {
				t.Helper()
				if file == "Formfile" {
					text = "NAME shop-db\n" + text
				}
				must(t, os.WriteFile(file, []byte(text), 0o644))
				h.shipDatabase("ship --name shop-db", code, volumes)
			}
			shipFile("FROM acme/db:20\nVOLUME /a\n", 0, "[/a]")
			shipFile("FROM acme/db:20\nVOLUME /b\n", 0, "[/b]")
			shipFile("FROM acme/db:17\n", 0, "[/var/lib/db/data]")
			shipFile("FROM acme/db:18\n", api.ExitUsage, "[/var/lib/db/data]")
			shipFile("FROM acme/db:20\nVOLUME /var/lib/db/data\n", 0, "[/var/lib/db/data]")
			h.shipDatabase("ship acme/db:20 --name shop-db", api.ExitUsage, "[/var/lib/db/data]")
			shipFile("FROM acme/db:20\n", 0, "[]")
		})
	}
}
