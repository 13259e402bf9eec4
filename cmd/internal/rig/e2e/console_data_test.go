//go:build e2e

package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/backups"
	"github.com/formthefog/formation/cmd/internal/rig"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/browsertest"
	"github.com/formthefog/formation/internal/testing/imagetest"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
	storerun "github.com/formthefog/formation/store/run"
)

// dataRig has the app shop, with a volume, on the named hosts berlin and paris. The node oslo is no host.
type dataRig struct {
	f      *fleet
	me     user
	folder string // of the console
}

func TestE2EConsoleData(t *testing.T) {
	t.Parallel()
	f := emptyFleet(t).startNodes(1, "--vm-driver", "fake", "--name", "berlin")
	for _, name := range []string{"paris", "oslo"} {
		f.start("--join", f.ticket, "--accept", "any", "--vm-driver", "fake", "--name", name)
	}
	r := dataRig{f: f, me: f.as(f.nodes[0]), folder: t.TempDir()}
	r.me.must("kit", "init", "--yes", "--no-password", "--ticket", f.ticket)
	r.ship(t, 256<<20, "first.txt", "--on", "berlin,paris")
	b := r.me.openConsole(t, r.folder)
	for _, step := range []struct {
		name string
		run  func(*testing.T, consoleTab)
	}{
		{"checkpoints", r.checkpoints}, {"backups", r.backups}, {"secrets", r.secrets}, {"releases", r.releases}, {"trust", r.trust},
		{"a deleted app", r.bringBack}, {"in the background", r.inBackground}, {"a limited key", r.limitedKey}, {"silent nodes", r.silentNodes},
	} {
		if !t.Run(step.name, func(t *testing.T) { step.run(t, b.in(t)) }) {
			return
		}
	}
}

// putPack stores the pack that change makes of a root. The store's packs have a tiny base, because each backup copies it.
func (r dataRig) putPack(t *testing.T, change func(*store.Store, *rootnode.Root)) (pack string) {
	packs := client.Store{Dir: filepath.Join(r.f.home(), ".local/share/form/store")}
	must(t, packs.Use(t.Context(), func(s *store.Store) error {
		var root rootnode.Root
		change(s, &root)
		id, err := s.PutPack(t.Context(), root, testKey(7))
		pack = id.String()
		return err
	}))
	return pack
}

// ship releases a pack that has one file.
func (r dataRig) ship(t *testing.T, memory uint64, file string, flags ...string) (pack string) {
	files, image := t.TempDir(), filepath.Join(t.TempDir(), "layer")
	writeProjectFile(t, filepath.Join(files, "app", file), file)
	must(t, exec.Command("mksquashfs", files, image, "-quiet", "-no-fragments", "-comp", "zstd").Run())
	pack = r.putPack(t, func(s *store.Store, root *rootnode.Root) {
		add := func(path, kind string) rootnode.Entry {
			return imagetest.Must(s.AddImage(t.Context(), path, kind, "squashfs"))
		}
		stub := func(kind string) rootnode.Entry { // a fake VM boots nothing
			path := filepath.Join(t.TempDir(), kind)
			writeProjectFile(t, path, kind)
			return add(path, kind)
		}
		base := rootnode.Base{Name: "test:1", Kernel: stub("kernel"), Initrd: stub("initrd"), Modules: stub("modules"), Rootfs: stub("rootfs")}
		*root = rootnode.Root{Name: "shop", Base: imagetest.Must(s.PutBase(t.Context(), base, testKey(7))), Layers: []rootnode.Entry{add(image, "layer")},
			Run: rootnode.RunConfig{VCPU: 1, MemoryBytes: memory, DiskBytes: 1 << 30, Entrypoint: []string{"true"}, Expose: []rootnode.Port{{Port: 8080, Proto: "tcp", Public: true}}}}
		root.Run.Volumes = []storerun.Volume{{Path: "/data", Bytes: 1 << 30}}
	})
	r.me.must(append([]string{"ship", pack, "--wait"}, flags...)...)
	return pack
}

// agreeTo answers the open dialog, and waits until its task has succeeded. name may be "".
func (b consoleTab) agreeTo(button, name string) {
	b.t.Helper()
	if name != "" {
		b.Fill("Type "+name+" to confirm", name)
	}
	b.Press(button)
	b.Await("the dialog to close, or to fail", `!document.querySelector("dialog[open]") || !!document.querySelector("dialog[open] .progress [role=alert]")`)
	var failure string
	b.Eval(`document.querySelector("dialog[open]")?.innerText ?? ""`, &failure)
	if failure != "" {
		b.t.Fatalf("%s has failed: %s", button, failure)
	}
}

// reviewTab reviews a page without the notes of earlier actions.
func (b consoleTab) reviewTab(name string) {
	b.t.Helper()
	b.Await("the actions to end", `!document.querySelector(".task.running")`)
	b.Eval(`document.querySelectorAll(".task [aria-label=Dismiss]").forEach((button) => button.click())`, nil)
	b.Eval(`document.querySelector("dialog[open]") || document.activeElement.blur()`, nil)
	b.review(name)
}

// write puts five bytes into the volume.
func (r dataRig) write(text string) {
	r.me.must("manage", "exec", "shop", "--", "fake-disk", "write", "volumes", "1048576", text)
}

func (r dataRig) wantVolume(t *testing.T, want string) {
	t.Helper()
	if got := r.me.must("manage", "exec", "shop", "--", "fake-disk", "read", "volumes", "1048576", "5"); got != want {
		t.Fatalf("the volume has %q, want %q", got, want)
	}
}

func (r dataRig) checkpoints(t *testing.T, b consoleTab) {
	r.write("early")
	b.visit("apps/shop/data")
	b.See("No checkpoints yet", "No scheduled backups", "/data")
	b.reviewTab("data-empty")
	b.Press("Create checkpoint…")
	b.Fill("Name", hostileText)
	b.Press("Create")
	b.Await("the name to be refused", `!!document.querySelector("dialog [role=alert]")`)
	b.Fill("Name", "before-sale")
	b.agreeTo("Create", "")

	r.write("later")
	b.PressBeside("Restore…", "before-sale")
	b.Choose("Bring back", "Only the volumes")
	b.See("the disk of shop stays as it is", "form checkpoint restore shop before-sale --volumes-only")
	b.Choose("Bring back", "The volumes and the disk")
	b.See("the disk of shop gets the content of checkpoint before-sale", "the present content becomes a new checkpoint")
	b.reviewTab("data-restore")
	b.agreeTo("Restore", "shop")
	r.wantVolume(t, "early")

	b.PressBeside("Delete…", "before-sale")
	b.agreeTo("Delete", "before-sale")
	var left []client.NodeDisk
	must(t, json.Unmarshal([]byte(r.me.must("checkpoint", "ls", "shop", "--json")), &left))
	if len(left) == 0 || slices.ContainsFunc(left, func(d client.NodeDisk) bool { return d.Name == "before-sale" }) {
		t.Fatalf("want only the checkpoint that undoes the restore: %+v", left)
	}
	b.See(left[0].Name)
}

func (r dataRig) listBackups(t *testing.T) (list []backups.Listed) {
	must(t, json.Unmarshal([]byte(r.me.must("manage", "backups", "ls", "shop", "--json")), &list))
	return list
}

func (r dataRig) backups(t *testing.T, b consoleTab) {
	b.Press("Set a schedule…")
	b.Fill("Place", "s3://backups/shop")
	b.Fill("Access key", "tulip")
	b.Fill("Secret key", "daffodil")
	b.See("--s3-credentials s3.env")
	if text := b.Text(); strings.Contains(text, "tulip") || strings.Contains(text, "daffodil") {
		t.Errorf("the page shows a credential: %s", text)
	}
	b.reviewTab("data-schedule")
	b.Fill("Place", "nightly")
	b.Fill("Every", "6h")
	b.Press("Accept a folder on the app's own disk")
	b.See("--same-disk")
	b.agreeTo("Save", "")
	if got := r.me.instance("shop").Spec.Backups.EverySeconds; got != 6*3600 {
		t.Fatalf("it is backed up every %d s", got)
	}
	b.See("Verify", "would be lost with that disk") // the first backup needs no request
	r.write("saved")
	b.Press("Back up now")
	b.See("Back up shop: done")
	list := r.listBackups(t)
	id := list[len(list)-1].ID
	b.PressBeside("Verify", id)
	b.See("backup " + id + " is intact")
	b.reviewTab("data")

	r.write("wrong")
	b.PressBeside("Restore backup…", id)
	b.Press("Show the plan")
	b.See("the volumes of shop get the content of the backup")
	r.wantVolume(t, "wrong")
	b.agreeTo("Restore", "shop")
	r.wantVolume(t, "saved")

	writeProjectFile(t, filepath.Join(r.folder, "taken"), "precious")
	b.Press("Save to a file…")
	for file, refusal := range map[string]string{"taken": "replaces no file", "../above": "is not a file below"} {
		b.Fill("File", file)
		b.Press("Save")
		b.See(refusal)
	}
	b.Fill("File", "shop.backup")
	b.agreeTo("Save", "")
	r.me.must("restore", "--check", filepath.Join(r.folder, "shop.backup"))
	if kept, err := os.ReadFile(filepath.Join(r.folder, "taken")); string(kept) != "precious" {
		t.Errorf("the existing file has %q: %v", kept, err)
	}

	r.write("newer")
	b.Press("Restore a file…")
	for file, refusal := range map[string]string{"taken": "taken", "../above": "not below the console's folder", ".": "not a file", "none": "no such file"} {
		b.Fill("File", file)
		b.Press("Show the plan")
		b.Await("the refusal of "+file, `document.querySelector("dialog .progress [role=alert]")?.textContent.includes(`+browsertest.Quote(refusal)+`)`)
	}
	unplanned := `{file: "shop.backup", name: "shop", replaces: "` + r.me.instance("shop").ID + `"}`
	if text := b.failureOfAction("restore.file", unplanned); !strings.Contains(text, "since this restore was planned") {
		t.Errorf("a restore whose plan the user has not seen: %q", text)
	}
	b.Fill("File", "shop.backup")
	b.Press("Show the plan")
	b.See("shop gets the data that shop had at")
	b.Fill("Type shop to confirm", "shop")
	b.reviewTab("data-restore-file")
	b.Press("Restore")
	b.SeeNo("Replace the data of shop?")
	r.wantVolume(t, "saved")

	countUses := func() int { return strings.Count(r.me.must("events", "shop", "--json"), `"volumes"`) }
	before := countUses()
	for _, tab := range [][2]string{{"releases", "signed by"}, {"trust", "Members of the network"}, {"data", id}} {
		b.visit("apps/shop/" + tab[0])
		b.See(tab[1])
	}
	if after := countUses(); before == 0 || after != before {
		t.Errorf("looking at the tabs has changed the requests for volumes in the history from %d to %d", before, after)
	}

	b.Press("End schedule…")
	b.See("shop gets no more backups")
	b.agreeTo("End schedule", "")
	b.See("No scheduled backups")
	if got := r.me.instance("shop").Spec.Backups.EverySeconds; got != 0 {
		t.Errorf("it is still backed up every %d s", got)
	}
}

func (r dataRig) awaitSecret(name, want string) {
	r.f.eventually(time.Minute, "the guest to have "+name, func() error {
		if got, talk, _ := r.me.run("manage", "exec", "shop", "--", "fake-secret", name); got != want {
			return fmt.Errorf("it has %q: %s", got, talk)
		}
		return nil
	})
}

func (r dataRig) secrets(t *testing.T, b consoleTab) {
	const value = " tulip\nzwölf\n"
	b.visit("apps/shop/secrets")
	b.See("No secrets yet")
	awaitLaterSecond := func() (ready time.Time) {
		ready = *r.me.instance("shop").Replicas[0].ReadyAt
		b.Await("a later second than the app's start", fmt.Sprintf("Date.now() >= %d", ready.Add(time.Second).UnixMilli()))
		return ready
	}
	before := awaitLaterSecond()
	b.Press("Set a secret…")
	b.Fill("Name", "DB_PASSWORD")
	b.Fill("Value", value)
	b.Press("Also pass it as an environment variable")
	b.See("14 bytes, with a line break at the end", "form secret set shop DB_PASSWORD --env", "the replicas of shop restart in turn")
	b.reviewTab("secrets-set")
	b.agreeTo("Set", "")
	r.awaitSecret("DB_PASSWORD", value)
	if !awaitLaterSecond().After(before) {
		t.Error("the app has not restarted for its variable")
	}
	r.me.with(value+"\n").must("secret", "set", "shop", "DB_PASSWORD", "--no-restart")

	b.Press("Set a secret…")
	b.Fill("Name", "tls.key")
	b.Eval(`(() => {
		const chosen = new DataTransfer(), input = browsertest.focus("Or a file, byte for byte", "");
		chosen.items.add(new File([new Uint8Array([0, 255, 13, 10])], `+browsertest.Quote(hostileText)+`));
		input.files = chosen.files;
		input.dispatchEvent(new Event("change"));
	})()`, nil)
	b.See("4 bytes", hostileTextShown)
	b.agreeTo("Set", "")
	r.awaitSecret("tls.key", "\x00\xff\r\n")

	b.Press("Set a password…")
	b.Fill("User", "team")
	b.Fill("Password", "tulip-tulip-tulip")
	b.agreeTo("Set", "")
	b.See("protected", "needs a restart", "tls.key")
	b.reviewTab("secrets")
	var leaks bool
	b.Eval(`document.body.outerHTML.includes("tulip") || [...document.querySelectorAll("input, textarea")].some((f) => f.value.includes("tulip"))`, &leaks)
	if leaks {
		t.Error("the page still has a value")
	}
	if list := r.me.must("secret", "ls", "shop"); !strings.Contains(list, "site-password") {
		t.Errorf("the site has no password: %s", list)
	}
	b.Press("Restart now")
	b.SeeNo("needs a restart")

	b.PressBeside("Replace…", "DB_PASSWORD")
	b.Fill("Value", "second")
	b.agreeTo("Set", "")
	r.awaitSecret("DB_PASSWORD", "second")
	b.Press("Sync")
	b.See("of 3 secrets encrypted again")
	b.PressBeside("Remove…", "tls.key")
	b.See("shop loses the secret tls.key")
	b.agreeTo("Remove", "tls.key")
	b.Press("Remove password…")
	b.See("without a password, anybody can visit shop")
	b.agreeTo("Remove password", "shop")
	if list := r.me.must("secret", "ls", "shop"); strings.Contains(list, "tls.key") || strings.Contains(list, "site-password") || !strings.HasSuffix(list, "yes\n") {
		t.Errorf("want only the variable DB_PASSWORD: %s", list)
	}
}

func (r dataRig) releases(t *testing.T, b consoleTab) {
	first := r.me.instance("shop").Pack
	second := r.ship(t, 512<<20, "second.txt", "--new-disk")
	r.putPack(t, func(s *store.Store, root *rootnode.Root) { // a fake VM cannot commit
		parent := cid.MustParse(second)
		*root = *imagetest.Must(s.Pack(t.Context(), parent))
		root.Parent, root.Message = &parent, hostileText
	})
	r.write("newer")
	b.visit("apps/shop/releases")
	b.See("current", "earlier", "kept", hostileTextShown, "256 MiB", "512 MiB", "/app/first.txt removed", "/app/second.txt added")
	b.reviewTab("releases")
	if diff := r.me.must("pack", "diff", first, second, "--files"); !strings.Contains(diff, `added: "/app/second.txt"`) {
		t.Errorf("form pack diff prints: %s", diff)
	}

	deployer, key := r.f.via(r.f.nodes[0]).withOwnKit(t, "--ticket", r.f.ticket)
	r.me.must("key", "device", "add", key, "--name", "ci", "--may", "deploy:shop")
	deployer.extra = append(deployer.extra, "FORM_OWNER="+r.me.instance("shop").Owner.String())
	limited := consoleTab{b.NewTab(), t}
	limited.load(deployer.startConsole(t, r.folder).link)
	limited.visit("apps/shop/releases")
	limited.Press("Roll back…")
	limited.See("This key lacks the scope all")
	limited.Await("the box for volumes to be disabled", `!!document.querySelector("dialog [type=checkbox]:disabled")`)
	limited.Close()
	r.me.must("key", "device", "rm", key)

	b.Press("Roll back…")
	b.See("the disk of that release returns", "the volumes of shop keep their present content")
	b.Press("Roll back the data too")
	b.See("form rollback shop --release", "--volumes --wait", "returns to its last checkpoint")
	b.review("releases-rollback")
	b.agreeTo("Roll back", "shop")
	if got := r.me.instance("shop").Pack; got != first {
		t.Fatalf("it runs %s, want %s", got, first)
	}
	r.wantVolume(t, "saved")

	b.visit("apps/shop/data")
	b.See("Disks set aside")
	b.reviewTab("data-disks")
	b.Press("Restore disk…")
	b.See("shop restarts with disk", "its volumes keep their present content")
	b.agreeTo("Restore disk", "shop")
	if got := r.me.instance("shop").Pack; got != second {
		t.Fatalf("it runs %s, want %s", got, second)
	}
}

// wantReader waits until the matrix has a party that reads exactly these parts now.
func (b consoleTab) wantReader(party, parts string) {
	b.t.Helper()
	b.Await(party+" to read "+parts, fmt.Sprintf(`[...document.querySelectorAll(".matrix tr")].some((row) =>
		row.querySelector("th").textContent.includes(%s) && [...row.querySelectorAll("td.now")].map((cell) => cell.dataset.title).join(" ") === %s)`,
		browsertest.Quote(party), browsertest.Quote(parts)))
}

func (r dataRig) trust(t *testing.T, b consoleTab) {
	r.me.must("key", "device", "add", stmt.KeyOf(testKey(8)).String(), "--name", "dashboard", "--may", "read")
	r.me.must("manage", "backups", "set", "shop", "--to", "weekly", "--same-disk")
	b.visit("apps/shop/trust")
	b.wantReader("runs a replica", "Memory Disk Secrets Shell Traffic Logs Files Settings")
	b.wantReader("dashboard", "Logs Files Settings")
	b.wantReader("Members of the network", "Settings")
	b.wantReader("The place of the backups", "")
	summary := rig.LastLine(r.me.must("manage", "inspect", "shop"))
	if !strings.Contains(summary, "berlin") || !strings.Contains(summary, "paris") {
		t.Errorf("the summary is %q", summary)
	}
	verdict, _, code := r.me.run("verify", "shop")
	if code != 1 {
		t.Errorf("form verify exits with %d for a fake VM", code)
	}
	b.See(strings.Split(summary, ". ")[0], "named hosts", "only pretends to run it", rig.LastLine(verdict))
	if strings.Contains(b.Text(), "oslo") {
		t.Errorf("a node that is no host is listed: %s", b.Text())
	}
	b.reviewTab("trust")

	r.me.must("manage", "update", "shop", "--on", "any", "--no-wait")
	r.me.must("verify", "shop", "--publish")
	b.See("any node may host it", "every node of the network")
	b.wantReader("Anybody", "Settings")
	b.wantReader("Members of the network", "Settings")
}

// bringBack makes a second app from the backup file, deletes it, and brings it back.
func (r dataRig) bringBack(t *testing.T, b consoleTab) {
	disk := func(words ...string) string {
		return r.me.must(append([]string{"manage", "exec", "twin", "--", "fake-disk"}, words...)...)
	}
	b.visit("apps")
	b.Press("Restore a file…")
	b.Fill("File", "shop.backup")
	b.Press("Show the plan")
	b.See("shop exists, and has data", "form restore shop.backup --new")
	if _, talk, code := r.me.run("restore", filepath.Join(r.folder, "shop.backup"), "--new"); code != 2 {
		t.Errorf("the command beside the button exits with %d: %s", code, talk)
	}
	b.Fill("Name", "twin")
	b.Press("Show the plan")
	b.See("twin gets the data that shop had at", "twin is created with the pack")
	b.Press("Restore")
	b.Await("the new app's page", `location.hash === "#/apps/twin"`)
	if got := disk("read", "volumes", "1048576", "5"); got != "saved" {
		t.Fatalf("the new app has %q", got)
	}
	b.visit("apps/twin/data")
	b.See("Volumes and disks")
	b.Press("Restore a file…")
	b.Fill("File", "shop.backup")
	b.Press("Show the plan")
	b.See("this is a backup of shop, and not of twin")
	b.Press("Cancel")
	disk("write", "volumes", "1048576", "later")
	r.me.must("rm", "twin", "--yes")
	b.See("twin has been deleted")
	b.Press("Bring a deleted app back…")
	b.Press("Show the plan")
	b.See("twin gets the data of replica 0 that")
	b.reviewTab("data-bring-back")
	b.Press("Bring back")
	b.See("Bring twin back: done")
	if got := disk("read", "volumes", "1048576", "5"); got != "later" {
		t.Errorf("the app has returned with %q", got)
	}
}

// inBackground leaves the dialogs of two restores, of which one fails.
func (r dataRig) inBackground(t *testing.T, b consoleTab) {
	restoreAs := func(name string, afterPlan func()) {
		b.Press("Restore a file…")
		b.Fill("File", "shop.backup")
		b.Fill("Name", name)
		b.Press("Show the plan")
		b.See(name + " is created with")
		afterPlan()
		// Both in one turn of the page's script, so that the restore cannot end between them.
		b.Await("the dialog to be left", `(() => {
			const form = document.querySelector("dialog form");
			if (!form.textContent.includes("--name `+name+`")) return false;
			form.requestSubmit();
			form.querySelector("footer > button").click();
			return true;
		})()`)
	}
	b.visit("apps")
	r.me.must("rm", "twin", "--yes")
	restoreAs("twin", func() { r.me.must("restore", filepath.Join(r.folder, "shop.backup"), "--name", "twin") })
	b.See("Restore shop.backup: failed", "twin exists, and has data")
	restoreAs("third", func() {})
	b.Await("the newer result to be on top", `document.querySelectorAll(".task.failed").length === 1 &&
		document.querySelector(".task.done:first-child")?.textContent.includes("third has the data")`)
	var page string
	b.Eval("location.hash", &page)
	if page != "#/apps" {
		t.Errorf("a restore in the background has changed the page to %s", page)
	}
	b.visit("nodes")
	b.SeeNo("twin exists, and has data")
	b.PressBeside("Details", "Restore shop.backup: failed")
	b.See("twin exists, and has data")
	r.me.must("rm", "third", "--yes")
}

func (r dataRig) limitedKey(t *testing.T, b consoleTab) {
	reader := r.f.via(r.f.nodes[0])
	reader.extra = append(reader.extra, "FORM_KEY_FILE="+filepath.Join(t.TempDir(), "reader.key"), "FORM_AGENT=off")
	reader.must("key", "new", "--no-password")
	key := regexp.MustCompile(`12D3\w+`).FindString(reader.must("key", "show"))
	r.me.must("key", "device", "add", key, "--name", "reader", "--may", "read")
	reader.extra = append(reader.extra, "FORM_OWNER="+r.me.instance("shop").Owner.String())
	b.load(reader.startConsole(t, r.folder).link)
	b.visit("apps/shop/data")
	b.See("Checkpoints", "needs the owner's own key", "Volumes and disks")
	b.See("limited key")
	b.Await("every change to be disabled", `[...document.querySelectorAll(".action > button:first-child")].every((button) => button.disabled)`)
	if text := b.failureOfAction("checkpoint.create", `{app: "shop", name: "forbidden"}`); !strings.Contains(text, "read or change volumes") {
		t.Errorf("the refusal is %q", text)
	}
	b.review("data-refused")
	if list := r.me.must("checkpoint", "ls", "shop"); strings.Contains(list, "forbidden") {
		t.Errorf("a key that may only read has made a checkpoint: %s", list)
	}
	b.visit("apps/shop/trust")
	b.wantReader("reader", "Logs Files Settings")

	r.me.must("key", "device", "add", key, "--may", "all")
	b.load(reader.startConsole(t, r.folder).link)
	b.visit("apps/shop/data")
	b.Press("Save to a file…")
	b.See("Only the owner's own key may do this", "--no-secrets")
	b.Await("the box for secrets to be disabled", `!!document.querySelector("dialog [type=checkbox]:disabled:not(:checked)")`)
}

func (r dataRig) silentNodes(t *testing.T, b consoleTab) {
	holder := r.f.memberOf(r.me.instance("shop").Replicas[0].Node.String())
	other := r.f.nodes[slices.IndexFunc(r.f.nodes, func(m *member) bool { return m != holder })]
	b.load(r.f.as(other).startConsole(t, r.folder).link)
	holder.kill()
	b.visit("apps/shop/releases")
	b.See("No answer from")
	b.visit("apps/shop/data")
	b.See("Its checkpoints are unknown", "Its disks are unknown")
}

// consoleDataOnRealVM restores a checkpoint with the console alone, and sets a secret that the guest then reads.
func consoleDataOnRealVM(t *testing.T, f *fleet, me user, b consoleTab, app string) {
	sh := func(script string) string { return me.must("manage", "exec", app, "--", "sh", "-c", script) }
	sh("echo precious >/data/console-note; sync")
	b.visit("apps/" + app + "/data")
	b.Press("Create checkpoint…")
	b.Fill("Name", "console-good")
	b.agreeTo("Create", "")
	sh("echo spoilt >/data/console-note; sync")
	b.PressBeside("Restore…", "console-good")
	b.See("the volumes of " + app + " get the content of checkpoint console-good")
	b.agreeTo("Restore", app)
	if got := sh("cat /data/console-note"); got != "precious\n" {
		t.Errorf("after the restore, the volume has %q", got)
	}

	const value = "two\nlines\n"
	b.visit("apps/" + app + "/secrets")
	b.Press("Set a secret…")
	b.Fill("Name", "console-secret")
	b.Fill("Value", value)
	b.agreeTo("Set", "")
	f.eventually(time.Minute, "the guest to have the secret", func() error {
		if got, talk, _ := me.run("manage", "exec", app, "--", "sh", "-c", "cat /run/secrets/console-secret"); got != value {
			return fmt.Errorf("it has %q: %s", got, talk)
		}
		return nil
	})
	b.visit("apps/" + app + "/trust")
	b.wantReader("runs a replica", "Memory Disk Secrets Shell Traffic Logs Files Settings")
}
