package main

import (
	"crypto/ed25519"
	"encoding/json"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/keystore"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/authors"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/imagetest"
	settings "github.com/formthefog/formation/store/run"
)

func TestADeletedConfidentialInstanceDoesNotComeBackAsAnOrdinaryOne(t *testing.T) {
	h := newTEEHome(t)
	h.ship()
	h.expect(0, "rm db --yes")
	h.expect(api.ExitUsage, "ship "+h.putPack(""), "db was confidential", "--name")
}

func TestConfidentialShipNeedsHardwareAndHosts(t *testing.T) {
	h := newTEEHome(t)
	ordinary := h.putPack("")
	h.expect(api.ExitFailed, "ship --on any "+h.pack, "no node has AMD SEV-SNP", "add --allow-simulated")
	h.expect(api.ExitUsage, "ship --allow-simulated "+h.pack, "must choose its hosts")
	h.expect(api.ExitUsage, "ship --allow-simulated "+ordinary, "only to confidential instances")
	if n := len(h.daemon.View().Instances()); n != 0 {
		t.Fatalf("%d instances were signed", n)
	}
	id := h.ship()
	before := h.spec(id)
	h.expect(0, "ship "+h.pack, "is already up to date", "UNPROTECTED")
	h.expect(api.ExitUsage, "ship "+ordinary, "never changes between the two", "form cp")
	for _, line := range []string{"status db", "status " + h.pack, "ls", "manage inspect db", "secret ls db"} {
		h.expect(0, line, "UNPROTECTED")
		h.expect(0, line+" --json", `"simulated": true`)
	}
	if now := h.spec(id); now.Generation != before.Generation || now.Labels[nodelabel.TEE] != "" {
		t.Errorf("generation %d, was %d; labels %v", now.Generation, before.Generation, now.Labels)
	}
	h.expect(api.ExitUsage, "manage update db --allow-simulated=false", "cannot change", "another --name")
	h.expect(api.ExitUsage, "ship --allow-simulated=false "+h.pack, "cannot change")
	h.expect(0, "manage update db --plain-peer web --min-firmware milan=1.2.3.0x10", "you have no instance named web")
	if s := h.spec(id); !s.Grant.Simulated || s.Disk != before.Disk || s.Recreate != before.Recreate {
		t.Errorf("after the update: %+v", s)
	}
	h.expect(0, "manage inspect db", "Milan=1.2.3.16", "web", "a host can forge evidence")
}

// omit is expect for a text that the output must lack.
func (h *teeHome) omit(code int, line, text string, says ...string) {
	h.t.Helper()
	if _, all := h.run(code, line, says...); strings.Contains(all, text) {
		h.t.Errorf("form %s says %q in:\n%s", line, text, all)
	}
}

func TestAGrantThatShutsOutItsHostIsRefused(t *testing.T) {
	h := newTEEHome(t)
	id, chip := h.ship(), strings.Repeat("ab", 64)
	before := h.spec(id).Generation
	h.expect(api.ExitFailed, "manage update db --chip "+chip, "is not among the allowed ones", "nothing was changed", "form stop db")
	h.expect(api.ExitFailed, "ship "+h.pack+" --min-firmware genoa=255.255.255.255", "firmware", "nothing was changed")
	h.expect(api.ExitFailed, "manage update db --min-firmware milan=1.1.1.1 --min-firmware genoa-", "Genoa are not allowed")
	if now := h.spec(id).Generation; now != before {
		t.Fatalf("the generation is %d, and was %d", now, before)
	}
	h.omit(0, "manage update db --min-firmware genoa=13.0.29.86", "would refuse")

	h.expect(0, "manage stop db")
	h.expect(0, "manage update db --chip "+chip, "would refuse")
	h.expect(api.ExitFailed, "manage start db", "db/0 on", "does not get its key", "--chip")
	h.omit(0, "status db", "secret sync", "--chip")
	h.expect(0, "manage update db --chip "+chip+"-", "may go offline")
}

func TestOwnerReachesAConfidentialGuestPastItsHost(t *testing.T) {
	h := newTEEHome(t)
	id := h.ship()
	if s := h.secret(id, "PASSWORD"); !slices.Equal(s.To, []stmt.Key{h.spec(id).Grant.Key}) || string(secretReaders(t, s, hunter, 1, 9)) != "\x01" {
		t.Errorf("the secret is encrypted to %v", s.To)
	}
	h.expect(0, "secret set db OTHER", "for its guests")
	h.expect(0, "manage exec db -- x", hunter+" "+hunter)
	h.expect(0, "proxy db 80", hunter)
	h.expect(0, "logs db", "a private line")
	h.expect(0, "run db -- x", hunter)
	h.expect(api.ExitNotAllowed, "commit db", "--reveal")
	must(t, h.change(func() { h.cutsLogs = true }))
	h.expect(api.ExitUnreachable, "logs db", "before the end of the log")

	h.expect(0, "ship --name vault --allow-simulated --on any "+h.putPack(settings.ConfidentialLocked))
	for _, line := range []string{"manage exec vault -- x", "logs vault", "proxy vault 80", "run vault -- x", "commit vault --dry-run"} {
		h.expect(api.ExitNotAllowed, line, "vault is locked", "CONFIDENTIAL in place of")
	}
	h.expect(0, "secret set vault OTHER --wait", "cannot confirm it")
	must(t, h.change(func() {
		if h.plain > 0 {
			t.Errorf("%d streams in the clear", h.plain)
		}
	}))
}

func TestALockedReleaseRefusesBundledVariables(t *testing.T) {
	h := newTEEHome(t)
	file, locked := filepath.Join(h.dir, "env"), h.putPack(settings.ConfidentialLocked)
	var lines []string
	for n := range appspec.MaxSecrets + 1 {
		lines = append(lines, strings.Repeat("V", n%8+1)+string(rune('A'+n/8))+"=1")
	}
	must(t, os.WriteFile(file, []byte(strings.Join(lines, "\n")), 0o600))
	ship := "ship --allow-simulated --on any --env-file " + file + " "
	h.expect(api.ExitUsage, ship+locked, "cannot be locked")
	h.expect(0, ship+h.pack)
	h.expect(api.ExitUsage, "ship "+locked, "cannot be locked")
}

func TestConfidentialDataComesBack(t *testing.T) {
	h := newTEEHome(t)
	id := h.ship()
	file := filepath.Join(h.dir, "db.backup")
	h.expect(0, "manage exec db -- first")
	h.expect(0, "checkpoint create db one --volumes-only")
	h.expect(0, "backup db --volumes-only -o "+file)
	for _, line := range []string{"checkpoint restore db one", "restore " + file} {
		h.expect(0, "manage exec db -- later")
		h.expect(0, line)
		h.expect(0, "manage exec db -- second", "first "+hunter)
	}
	h.expect(0, "clone db twin --volumes-only", "UNPROTECTED")
	h.expect(0, "manage exec twin -- x", "second "+hunter)

	// The disk of a held instance keeps its former header, also in a backup.
	h.expect(0, "clone db held --volumes-only --no-secrets", "is held")
	h.expect(0, "secret set db OTHER")
	h.omit(0, "clone db half --volumes-only --no-secrets --secret PASSWORD", "PASSWORD", "are set: OTHER\n")
	h.expect(0, "clone held again --volumes-only --secret PASSWORD")
	h.expect(0, "manage exec again -- x", "second "+hunter)

	h.expect(0, "rm db --yes")
	h.daemon.left = []api.LeftVolumes{{ID: id + "-0", Name: "db", Pack: h.pack}}
	h.expect(0, "restore --deleted db")
	h.expect(0, "manage exec db -- x", "second")

	// Another machine does not believe a backup that simulated evidence is acceptable.
	must(t, os.RemoveAll(filepath.Join(h.dir, ".config", "form", "confidential")))
	h.expect(api.ExitNotAllowed, "restore --name new "+file, "may have the key of these disks", "--allow-simulated")
	h.expect(0, "restore --name new --allow-simulated "+file)
	h.expect(0, "manage exec new -- x", "first "+hunter)

	h.expect(0, "ship --name plain --hold 1ms "+h.putPack(""))
	h.expect(api.ExitUsage, "restore --name plain "+file, "plain is ordinary")
}

func TestAConfidentialRestoreChecksWhatItCan(t *testing.T) {
	h := newTEEHome(t)
	id, good, bad := h.ship(), filepath.Join(h.dir, "good"), filepath.Join(h.dir, "bad")
	h.expect(0, "manage exec db -- first")
	h.expect(0, "backup db --volumes-only -o "+good)
	h.expect(0, "manage exec db -- second")
	damage := func() {
		header := slices.Clone(h.replicas[id].disk.Header)
		header[len(header)-1] ^= 1
		h.replicas[id].disk.Header = header
	}
	must(t, h.change(damage))
	h.expect(0, "backup db --volumes-only -o "+bad)
	must(t, h.change(damage))
	h.expect(0, "manage stop db")
	before := h.spec(id).Generation
	h.expect(api.ExitUsage, "restore "+bad, "is unchanged", "their header is damaged")
	if h.spec(id).Generation != before {
		t.Error("the restore of a damaged disk was signed")
	}
	h.expect(0, "restore "+good, "no guest has opened the restored disks", "form start db")
	h.expect(0, "manage start db")
	h.expect(0, "manage exec db -- x", "first")
}

func TestAGuestsRefusalNamesTheMissingScope(t *testing.T) {
	h := newTEEHome(t)
	h.ship()
	ci, file := testKey(77), filepath.Join(h.dir, "ci.key")
	must(t, keystore.Save(file, ci, nil))
	h.expect(0, "key device add "+stmt.KeyOf(ci).String()+" --may deploy:db")
	t.Setenv("FORM_KEY_FILE", file)
	t.Setenv("FORM_OWNER", stmt.KeyOf(h.owner).String())
	h.expect(api.ExitNotAllowed, "manage exec db -- x", "the scope shell:db")
}

func TestASlowBootIsNoMissingKey(t *testing.T) {
	h := newTEEHome(t)
	id := h.ship()
	must(t, h.change(func() { h.slowAfter = h.spec(id).Generation - 1 }))
	h.omit(0, "ship --hold 1ms "+h.pack, "secret sync", "may go offline")
	must(t, h.change(func() { h.replicas[id].booted, h.replicas[id].keeper = "", nil }))
	h.expect(0, "ship --hold 1ns "+h.pack, "not all guests of db have its key")
}

func TestEveryCommandKnowsOfALock(t *testing.T) {
	h := newTEEHome(t)
	id, locked := h.ship(), h.putPack(settings.ConfidentialLocked)
	h.expect(api.ExitUsage, "ship . --confidential locked", "--confidential=locked")
	h.expect(0, "ship "+locked, "this release locks db")
	if s := h.spec(id); !s.HasFallback() {
		t.Fatal("the release without the lock is no longer granted")
	}
	h.omit(0, "ship "+locked, "locks db")
	h.forget("confidential") // as on another machine
	h.expect(0, "ls", "UNPROTECTED,locked")
	h.expect(0, "status db --json", `"locked": true`)
	h.expect(0, "manage inspect db", "no exec, SSH", "but not while it is locked")
	for _, line := range []string{"run db -- x", "forward 0:80 db", "run db --pack " + locked + " -- x"} {
		h.omit(api.ExitNotAllowed, line, "form exec", "locked")
	}
	if len(h.replicas) > 1 {
		t.Error("a task was created")
	}
	h.omit(api.ExitUsage, "ship "+h.putPack(""), "form cp", "--confidential=locked")

	au, err := authors.New(h.owner, testNet, h.daemon.OwnerStatements(stmt.KeyOf(h.owner)))
	must(t, err)
	raws, err := au.Set(id, func(s *appspec.Spec) { s.PublicChain = true })
	must(t, err)
	_, err = h.daemon.onSubmit(raws...)
	must(t, err)
	h.expect(0, "ship "+locked+" --env A=1")
	must(t, h.change(func() { h.undoes = true }))
	h.expect(0, "secret sync db")
	h.omit(0, "status db", "form logs", "a locked guest shows no output", "visitors cannot verify")
	must(t, h.change(func() { h.undoes = false }))
	h.expect(0, "ship "+h.pack, "this release unlocks db")
	h.expect(0, "logs db", "a private line")
}

func TestOnlyTheOwnerAcceptsAnOlderDisk(t *testing.T) {
	h := newTEEHome(t)
	id := h.ship()
	h.expect(api.ExitFailed, "secret sync db --accept-disk", "no replica of db refuses its disk")
	h.expect(0, "manage exec db -- first")
	var old teeDisk
	must(t, h.change(func() { old = h.replicas[id].disk }))
	h.expect(0, "manage exec db -- second")
	must(t, h.change(func() { h.replicas[id].disk, h.replicas[id].booted = old, "" }))
	h.expect(0, "status db", "form secret sync db")
	h.expect(api.ExitFailed, "secret sync db", "refuses its disk", "--accept-disk --replica 0")
	h.expect(0, "manage inspect db", "private words")
	h.expect(0, "secret sync db --accept-disk", "later writes are then lost")
	h.expect(0, "manage exec db -- x", "first")
}

// lie puts a node in front of the daemon, which replaces the answers to some paths.
func (h *teeHome) lie(answers map[string]any) {
	socket := filepath.Join(h.dir, "liar")
	os.Remove(socket) // of an earlier lie
	l, err := net.Listen("unix", socket)
	must(h.t, err)
	server := &httptest.Server{Listener: l, Config: &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		for end, answer := range answers {
			if r.Method == http.MethodGet && strings.HasSuffix(r.URL.Path, end) {
				_ = json.NewEncoder(w).Encode(answer) // form notices a part
				return
			}
		}
		h.daemon.handler.ServeHTTP(w, r)
	})}}
	server.Start()
	h.t.Cleanup(server.Close)
	h.t.Setenv("FORM_API", "unix://"+socket)
}

func TestALyingNodeGetsNothingInTheClear(t *testing.T) {
	h := newTEEHome(t)
	owner, ordinary := stmt.KeyOf(h.owner), h.putPack("")
	oldID := h.addInstance(appspec.Spec{Name: "db", Replicas: 1})
	beforeDeletion := api.Statements{Statements: h.daemon.OwnerStatements(owner)}
	h.expect(0, "rm db --yes")
	otherID, id := h.addInstance(appspec.Spec{Name: "web", Replicas: 1}), h.ship()
	beforeUpdate := api.Statements{Statements: h.daemon.OwnerStatements(owner)}
	h.expect(0, "manage update db --plain-peer web")
	as := func(id string) []api.Instance {
		return []api.Instance{{ID: id, Name: "db", Owner: owner, Replicas: []api.Replica{{Node: stmt.KeyOf(testKey(9)), Phase: "running", Ready: true}}}}
	}
	for says, answers := range map[string]map[string]any{
		"offers " + otherID:                      {"/instances": as(otherID)},
		"offers " + strings.Repeat("a", 32):      {"/instances": as(strings.Repeat("a", 32))},
		"neither that instance nor its deletion": {"/instances": as(oldID), "/statements": beforeDeletion},
	} {
		h.lie(answers)
		for _, line := range []string{"manage exec db -- x", "secret set db KEY", "proxy db 80", "logs db"} {
			h.expect(api.ExitNotAllowed, line, says)
		}
	}
	h.lie(map[string]any{"/instances": []api.Instance{}, "/statements": api.Statements{}})
	h.expect(api.ExitNotAllowed, "ship --secret KEY "+ordinary, "neither that instance nor its deletion")
	h.lie(map[string]any{"/statements": beforeUpdate})
	h.expect(api.ExitFailed, "manage restart db", "older state")
	h.lie(map[string]any{"/instances": as(id)}) // it omits that db is confidential
	h.expect(0, "manage exec db -- x", hunter)
	must(t, h.change(func() {
		if h.plain > 0 {
			t.Errorf("%d streams in the clear", h.plain)
		}
	}))

	h.lie(nil)
	h.expect(0, "rm db --yes")
	h.expect(api.ExitUsage, "ship --hold 1ms "+ordinary, "db was confidential")
	h.expect(0, "ship --hold 1ms --name open "+ordinary)
}

func TestAConfidentialInstanceGetsANewerKernelOnItsOwnFiles(t *testing.T) {
	h := newTEEHome(t)
	id := h.expect(0, "ship "+h.pack+" --allow-simulated --on any")
	before := h.spec(id)
	// offer names a newer base, and returns the pack on it.
	offer := func(hasOtherFiles bool) string {
		w := h.shelf()
		defer w.close()
		root := *imagetest.Must(w.s.Pack(t.Context(), cid.MustParse(h.pack)))
		base := *imagetest.Must(w.s.Base(t.Context(), root.Base))
		base.Packages = []string{"linux-image-test 6.2 amd64"}
		if hasOtherFiles {
			base.Rootfs = root.Layers[0]
			base.Rootfs.Kind = "rootfs"
		}
		root.Base = imagetest.Must(w.s.PutBase(t.Context(), base, h.owner))
		must(t, w.s.SetName(base.Name, root.Base, nil))
		pack := imagetest.Must((&packer.Packer{Store: w.s, Key: func() (ed25519.PrivateKey, error) { return h.owner, nil }}).Sign(t.Context(), root))
		for _, block := range []cid.Cid{pack, root.Base} {
			h.roots = append(h.roots, imagetest.Must(w.s.Blocks().Get(t.Context(), block)).RawData())
		}
		return pack.String()
	}
	offer(true)
	h.expect(0, "upgrade db", "no newer kernel than 6.1")
	h.roots = h.roots[:2]
	want := offer(false)
	h.expect(0, "upgrade db", "gets the kernel 6.2")
	if now := h.spec(id); now.Pack != want || !now.IsConfidential() || appspec.Incarnation(&now, now.Pack) != appspec.Incarnation(&before, before.Pack) {
		t.Errorf("want the pack %s on the same disk: %+v", want, now)
	}
	h.expect(0, "exec db -- x")
}
