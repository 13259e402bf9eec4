package written

import (
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/formthefog/formation/internal/codes"
)

func TestKeptKeyIsDataFromThenOn(t *testing.T) {
	m := newMachine(t, needMounts(t))
	m.start(m.build("put main v1"), "put key generated")
	m.run("put shop.db order")
	m.stop()
	m.setup.RefusesConflicts = false
	m.start(m.build("put key development"), "")
	m.stop()
	m.setup.RefusesConflicts = true
	if got := m.boot(m.build("put key other")); !slices.Equal(got, []string{"/key"}) {
		t.Errorf("the conflicts are %q", []string(got))
	}
}

func TestReleaseLeavesNoDataBehind(t *testing.T) {
	type release struct{ pack, workdir, entrypoint string }
	inApp, inSrv := release{"put app/main v1", "/app", "python3 main"}, release{"put srv/app/main v2", "/srv/app", "python3 main"}
	for name, tt := range map[string]struct {
		first, next  release
		writes, left string
	}{
		"another WORKDIR":         {inApp, inSrv, "put app/db/shop order", "/app"},
		"the data was copied":     {inApp, inSrv, "put app/shop order; put srv/app/shop order", ""},
		"written since the copy":  {inApp, inSrv, "put app/shop order; put srv/app/shop order; touch -d tomorrow app/shop", "/app"},
		"the data lies elsewhere": {inApp, inSrv, "put data/shop order; put app/log/a.log x; rm app/main", ""},
		"the same pack":           {inApp, release{inApp.pack, "/", "python3 /app/main"}, "put app/shop order", "/app"},
		"a first WORKDIR":         {release{inApp.pack, "", "python3 app/main"}, inApp, "put shop order", "/"},
		"and data in a folder":    {release{inApp.pack, "", "python3 app/main"}, inApp, "put data/shop order", ""},
		"a link to each release": {
			release{"put r/1/main v1; ln -s r/1 current", "/current", "python3 main"},
			release{"put r/2/main v2; ln -s /r/2 current", "/current", "python3 main"}, "put current/shop order", "/r/1",
		},
		"a program without WORKDIR": {
			release{"put bin/sh x; put v1/main v1", "", "/bin/sh /v1/main"},
			release{"put bin/sh x; put v2/main v2", "", "/bin/sh /v2/main"}, "put v1/shop order", "/v1",
		},
		"a program that moves within its WORKDIR": {
			release{"put app/main v1", "/app", "/app/main"}, release{"put app/src/main v2", "/app", "/app/src/main"}, "put app/shop order", "",
		},
	} {
		t.Run(name, func(t *testing.T) {
			m := newMachine(t, needMounts(t))
			packs := map[string]Pack{tt.first.pack: m.build(tt.first.pack), tt.next.pack: m.build(tt.next.pack)}
			boot := func(r release) ConflictError {
				m.setup.Workdir, m.setup.Entrypoint = r.workdir, []string{r.entrypoint}
				return m.boot(packs[r.pack])
			}
			boot(tt.first)
			m.becomeReady()
			m.run(tt.writes)
			before := m.view()
			m.stop()

			got := boot(tt.next)

			if tt.left == "" && got == nil {
				return
			} else if !slices.Equal(got, []string{tt.left}) {
				t.Fatalf("the conflicts are %q, want %q", []string(got), tt.left)
			}
			if got := boot(tt.first); got != nil {
				t.Fatalf("the earlier release is refused: %v", got)
			}
			m.wantView(before)
			m.stop()
			m.setup.RefusesConflicts = false
			boot(tt.next)
			if m.disk.Move() == nil {
				t.Error("an accepted move is not reported")
			}
			m.stop()
			m.setup.RefusesConflicts = true
			if got := boot(tt.next); got != nil {
				t.Errorf("the owner is asked twice: %v", got)
			}
		})
	}
}

func TestAMountDoesNotTakeTheDataAway(t *testing.T) {
	for name, tt := range map[string]struct {
		first, next  Setup
		writes, left string
	}{
		"a local folder over data":   {Setup{}, Setup{Mounted: []string{"/app/up"}, Merged: []string{"/app/up"}}, "put app/up/photo x", "/app/up"},
		"a local file over data":     {Setup{}, Setup{Mounted: []string{"/app/db"}, Merged: []string{"/app/db"}}, "put app/db x", "/app/db"},
		"a local folder beside it":   {Setup{}, Setup{Mounted: []string{"/app/up"}, Merged: []string{"/app/up"}}, "put app/db x", ""},
		"a volume gets a copy":       {Setup{}, Setup{Mounted: []string{"/app/up"}}, "put app/up/photo x", ""},
		"a volume in a local folder": {Setup{}, Setup{Mounted: []string{"/app", "/app/up"}, Merged: []string{"/app"}}, "put app/up/photo x", ""},
		"WORKDIR leaves its volume":  {Setup{Workdir: "/app", Mounted: []string{"/app"}}, Setup{Workdir: "/code", Mounted: []string{"/app"}}, "put tmp/x y", "/app"},
		"only the code leaves it":    {Setup{Workdir: "/app", Mounted: []string{"/app"}}, Setup{Workdir: "/app", Mounted: []string{"/app"}, Entrypoint: []string{"/code/main"}}, "put tmp/x y", ""},
	} {
		t.Run(name, func(t *testing.T) {
			m := newMachine(t, needMounts(t))
			use := func(s Setup) { s.Root, s.RefusesConflicts = m.setup.Root, true; m.setup = s }
			use(tt.first)
			m.start(m.build("put app/main v1"), "")
			m.run(tt.writes)
			m.stop()
			use(tt.next)
			if got := m.boot(m.build("put app/main v2; put code/main v2")); !slices.Equal(got, strings.Fields(tt.left)) {
				t.Errorf("the conflicts are %q, want %q", []string(got), tt.left)
			}
		})
	}
}

func TestChangedFilesAreNewerThanWhatWasCompiled(t *testing.T) {
	m := newMachine(t, needMounts(t))
	m.setup.Workdir = "/app"
	const compile = "for f in a b; do [ app/out/$f -nt app/views/$f ] || put app/out/$f $(cat app/views/$f); done"
	first := m.build("put app/views/a ONE; put app/views/b same")
	m.start(first, "")
	m.run(compile)
	for _, step := range []struct {
		pack Pack
		want string
	}{{m.build("put app/views/a TWO; put app/views/b same"), "TWO"}, {m.build("put app/views/a SIX; put app/views/b same"), "SIX"}, {first, "ONE"}} {
		m.stop()
		m.start(step.pack, "")
		m.cutPower()
		m.start(step.pack, "") // before anybody has asked for the page
		m.run(compile)
		m.wantView(view{"app/views/a": step.want, "app/out/a": step.want, "app/views/b": "same", "app/out/b": "same"})
		if unchanged, _ := m.stat("app/views/b"); !unchanged.ModTime().Equal(packTime) {
			t.Errorf("an unchanged file has the time %v", unchanged.ModTime())
		}
	}
}

func TestReleaseDropsTheCachesOfFrameworks(t *testing.T) {
	m := newMachine(t, needMounts(t))
	m.setup.Workdir = "/app"
	m.start(m.build("put app/main v1"), "")
	m.run("put app/var/cache/prod/page v1")
	m.wantLevel(codes.WrittenNothing)
	m.run("put app/var/shop.db order; put app/uploads/var/cache/a x; put store/cache/a x; ln -s ../store app/tmp")
	next := m.build("put app/main v2; put app/var/cache/prod/page packed")
	if got := m.askForConflicts(next); len(got) > 0 {
		t.Errorf("the old guest finds the conflicts %q", got)
	}
	m.stop()
	m.start(next, "")
	m.wantView(view{"app/main": "v2", "app/var/cache/prod/page": "packed", "app/var/shop.db": "order", "app/uploads/var/cache/a": "x", "store/cache/a": "x", "app/tmp": "../store"})
}

func TestDataFollowsTheAppToAnotherUser(t *testing.T) {
	m := newMachine(t, needMounts(t))
	m.setup.Workdir = "/app"
	wantOwners := func(want map[string]uint32) {
		t.Helper()
		for name, uid := range want {
			if _, st := m.stat(name); st.Uid != uid || st.Gid != uid {
				t.Errorf("%s belongs to %d:%d, want %d", name, st.Uid, st.Gid, uid)
			}
		}
	}
	const pack = "put app/main v1; put app/lib/a x; put etc/conf x; mkdir data;"
	m.start(m.build(pack), "put app/key secret; put etc/host-key secret; chmod 600 app/main")
	m.run("put app/uploads/a x; put app/lib/b x; put data/shop.db order; put root/notes x")
	for _, uid := range []uint32{997, 996} {
		m.stop()
		m.user = User{uid, uid}
		owner := strconv.Itoa(int(uid))
		m.start(m.build(pack+"chown "+owner+":"+owner+" app data"), "")
		wantOwners(map[string]uint32{
			"app": uid, "app/key": uid, "app/uploads": uid, "app/uploads/a": uid, "app/lib/b": uid, "data": uid, "data/shop.db": uid,
			"app/main": 0, "app/lib": 0, "etc/host-key": 0, "root/notes": 0,
		})
	}
}

func TestAnEditThatRestoresSizeAndTimeIsData(t *testing.T) {
	const edit = "put app/vault new; touch -r app/main app/vault"
	for name, end := range map[string]func(m *machine, first Pack){
		"a stop":      func(m *machine, _ Pack) { m.stop() },
		"a power cut": func(m *machine, first Pack) { m.cutPower(); m.start(first, "chown -R 7 app"); m.stop() },
	} {
		t.Run(name, func(t *testing.T) {
			m := newMachine(t, needMounts(t))
			first := m.build("put app/main v1; put app/vault old")
			m.start(first, "chown -R 7 app")
			m.run("put rows x; chmod 600 app/main; " + edit)
			end(m, first)
			if got := m.boot(m.build("put app/main v2; put app/vault dev")); !slices.Equal(got, []string{"/app/vault"}) {
				t.Errorf("the conflicts are %q, want only the edited file", []string(got))
			}
			m.start(m.build("put app/main v3; put app/vault old"), "")
			m.wantView(view{"app/main": "v3", "app/vault": "new", "rows": "x"})
		})
	}
}

// A seed would otherwise bring back the files that the app has deleted from a stored writable copy.
func TestDeletionsStayKnownWhereASeedCarriesTheChangesOver(t *testing.T) {
	m := newMachine(t, needMounts(t))
	m.start(m.build("put app/main v1; put app/gone x; put lib/gone x"), "")
	m.run("rm app/gone lib/gone")
	m.stop()
	m.setup.Carried = []string{"/app"}
	m.start(m.build("put code/main v2"), "")
	for name, want := range map[string]bool{"/app/gone": true, "/lib/gone": false} {
		e, err := m.disk.upper.findDirectly(name)
		check(t, err)
		if isKnown := e != nil && e.isWhiteout(); isKnown != want {
			t.Errorf("the deletion of %s is known: %v, want %v", name, isKnown, want)
		}
	}
}
