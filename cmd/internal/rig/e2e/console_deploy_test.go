//go:build e2e

package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/shlex"

	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/internal/testing/dnstest"
	"github.com/formthefog/formation/internal/testing/imagetest"
)

// withImages returns a user whose registry has web:1 and web:2, two small images with different files.
func (u user) withImages(t *testing.T) user {
	registry, musl := imagetest.NewRegistry(), imagetest.Must(imagetest.Musl())
	t.Cleanup(registry.Close)
	for _, version := range []string{"1", "2"} {
		imagetest.Must(registry.Push("library/web:"+version, imagetest.Must(imagetest.Extend(musl, nil, imagetest.File("www/version", version)))))
	}
	u.extra = append(slices.Clone(u.extra), packer.MirrorsVariable+"=*="+registry.Host)
	return u
}

// startDeployment opens an empty form, and fills in pairs of a label and a text.
func (b consoleTab) startDeployment(page, kind string, fields ...string) {
	b.t.Helper()
	b.visit("nowhere")
	b.See("No such page")
	b.visit(page)
	b.Press(kind)
	for pair := range slices.Chunk(fields, 2) {
		b.Fill(pair[0], pair[1])
	}
}

// deployTest is a console in a folder with sources.
type deployTest struct {
	me  user
	dir string
	b   consoleTab
}

func TestE2EConsoleDeploy(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 1, "--vm-driver", "fake", "--ingress", "--ingress-http", "127.0.0.1:"+lastingPort(t), "--ingress-https", "off",
		"--ingress-resolver", dnstest.Start(t).Address.String(), "--ingress-domain", "apps.test")
	d := deployTest{me: f.as(f.nodes[0]).withImages(t), dir: t.TempDir()}
	d.me.setUp()
	d.b = d.me.openConsole(t, d.dir)
	d.b.startDeployment("deploy", "Folder")
	d.b.See("No Formfile or Dockerfile was found")
	for _, step := range []struct {
		name string
		run  func(deployTest, *testing.T)
	}{
		{"image", deployTest.shipImage}, {"stale plan", deployTest.refuseStalePlan}, {"disk", deployTest.replaceDisk},
		{"failure", deployTest.explainFailure}, {"folder", deployTest.shipFolders}, {"compose", deployTest.runProject},
		{"builder", deployTest.askBeforeBuilder},
	} {
		if !t.Run(step.name, func(t *testing.T) { step.run(deployTest{d.me, d.dir, d.b.in(t)}, t) }) {
			return
		}
	}
}

func (d deployTest) write(t *testing.T, name, text string) {
	must(t, os.MkdirAll(filepath.Dir(filepath.Join(d.dir, name)), 0o755))
	must(t, os.WriteFile(filepath.Join(d.dir, name), []byte(text), 0o644))
}

func (d deployTest) names(t *testing.T) (names []string) {
	var all []api.Instance
	must(t, json.Unmarshal([]byte(d.me.must("ls", "--json")), &all))
	for _, i := range all {
		names = append(names, i.Name)
	}
	return names
}

// shownCommand waits for the plan, and returns its command.
func (d deployTest) shownCommand() (command string) {
	d.b.Await("the plan", `!!document.querySelector(".deploy-plan")`)
	d.b.Eval(`document.querySelector(".deploy-next .command code").textContent`, &command)
	return command
}

// whileDeploying accepts a plan, and calls meanwhile before anything is signed. The node pauses for that time.
func (d deployTest) whileDeploying(t *testing.T, name string, meanwhile func()) {
	node := d.me.f.nodes[0].Process
	must(t, node.Signal(syscall.SIGSTOP))
	defer func() { must(t, node.Signal(syscall.SIGCONT)) }()
	d.b.Press("Deploy " + name)
	d.b.See("applying the plan")
	meanwhile()
}

// requireSameResult deletes the instances that the console has made, and runs the command that it has shown.
func (d deployTest) requireSameResult(t *testing.T, command, stdin string, names ...string) {
	t.Helper()
	var made []api.Instance
	for _, name := range names {
		made = append(made, d.me.instance(name))
		d.me.must("rm", name, "--yes")
	}
	cmd := d.me.command(t.Context(), append([]string{d.me.form}, imagetest.Must(shlex.Split(command))[1:]...)...)
	cmd.Dir, cmd.Stdin = d.dir, strings.NewReader(stdin)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", command, err, out)
	}
	for _, want := range made {
		got := d.me.instance(want.Name)
		if got.Pack != want.Pack || got.Desired != want.Desired || !reflect.DeepEqual(got.Spec, want.Spec) {
			t.Errorf("%s gives\n%s %+v %+v\nand the console gave\n%s %+v %+v", command, got.Pack, got.Desired, got.Spec, want.Pack, want.Desired, want.Spec)
		}
	}
}

func (d deployTest) shipImage(t *testing.T) {
	const secret = "tulip-4711\nrose"
	b := d.b
	b.startDeployment("deploy", "Container image")
	b.See("Enter an image first")
	b.startDeployment("deploy", "Container image", "Image", "web:1", "Memory", "much")
	b.Press("Show the plan")
	b.See("No plan could be made", `--memory "much"`)
	b.Press("Change the options")
	b.Press("Add a secret")
	for pair := range slices.Chunk([]string{"Name", "web", "Replicas", "1", "Memory", "256M", "Public ports", "8080", "Domain", "shop.test",
		"Volumes", "/data:1G", "Variables", "MODE=it's live\nCOLOUR=blue", "Secret 1", "TOKEN", "Value 1", secret}, 2) {
		b.Fill(pair[0], pair[1])
	}
	b.Await("the secret to keep its line break", `browsertest.find("Value 1", "").value.includes("\n")`)
	b.Press("More options")
	b.Fill("Disk", "1G")
	b.Fill("Hosts", d.me.f.nodes[0].peer)
	b.Fill("Command", "/httpd -f -p 8080")
	b.Choose("Copies of the data", "off")
	b.review("deploy-source")
	b.Press("Show the plan")
	b.See("Memory 256 MiB", "Variable MODE it's live", "Secret TOKEN", "http://shop.test", "is a host, and has nothing yet")
	b.review("deploy-plan-new")
	if names := d.names(t); len(names) > 0 || strings.Contains(b.Text(), "tulip") {
		t.Fatalf("the plan has made %v, or shows the secret: %s", names, b.Text())
	}
	command, planned := d.shownCommand(), b.Text()
	d.whileDeploying(t, "web", func() {
		b.visit("nowhere")
		b.See("No such page", "Deploy web…") // in the tray
		b.visit("deploy")
		b.See("Deploying web")
	})
	b.See("web is ready", "1 of 1 ready")
	for _, u := range d.me.instance("web").Public {
		b.See(u.URL)
		if !strings.Contains(planned, u.URL) {
			t.Errorf("the plan lacked %s", u.URL)
		}
	}
	b.review("deploy-ready")
	b.Press("Open web")
	b.Await("the app's page", `location.hash === "#/apps/web"`)
	if out := d.me.must("secret", "ls", "web"); !strings.Contains(out, "TOKEN") {
		t.Errorf("the secret is missing:\n%s", out)
	}
	d.requireSameResult(t, command, secret, "web")
}

func (d deployTest) refuseStalePlan(t *testing.T) {
	b := d.b
	b.startDeployment("deploy/web", "Pack", "CID", d.me.instance("web").Pack, "Memory", "320M")
	b.Press("Show the plan")
	b.See("New release of web", "256 MiB → 320 MiB")
	d.me.must("manage", "update", "web", "--env", "NOTE="+hostileText, "--no-wait")
	before := d.me.instance("web")
	b.Press("Deploy web")
	b.See("The plan is out of date")
	if now := d.me.instance("web"); now.Generation != before.Generation {
		t.Fatalf("the stale plan was signed: generation %d, then %d", before.Generation, now.Generation)
	}
	b.Press("Plan again")
	b.See("256 MiB → 320 MiB", hostileTextShown)
	var address string
	b.Eval("location.href", &address)
	d.whileDeploying(t, "web", func() { b.Open("about:blank") })
	d.me.f.eventually(time.Minute, "the plan to be applied without its page", func() error {
		if now := d.me.instance("web"); now.Spec.MemoryBytes != 320<<20 || now.Spec.Env["NOTE"] != hostileText {
			return fmt.Errorf("%+v", now.Spec)
		}
		return nil
	})
	d.me.must("wait", "web")
	b.Open(address)           // the tray shows a success for only a few seconds, so wait for nothing else
	b.See("Deploy web: done") // the new page has taken the action over
}

func (d deployTest) replaceDisk(t *testing.T) {
	var address string
	d.b.Eval("location.href", &address)
	other, b, before := d.b, consoleTab{d.b.NewTab(), t}, d.me.instance("web")
	d.b = b
	b.load(address)
	b.visit("deploy/web")
	b.See("Present settings", "Memory 320 MiB")
	b.Await("the present image", `browsertest.find("Image", "").value === "web:1"`)
	b.SeeNo("Default:")
	b.startDeployment("deploy/web", "Container image", "Image", "web:2", "Variables", "NOTE-")
	b.Press("Show the plan")
	b.See("New release of web", "→ web:2@")
	b.SeeNo("This plan loses data")
	b.Press("Change the options")
	b.Press("More options")
	b.Press("Start with an empty disk")
	b.Press("Show the plan")
	b.See("This plan loses data", "The disk of web is replaced. Its volumes stay", "→ web:2@")
	b.review("deploy-plan-loss")
	b.Await("the button to need the name", `document.querySelector(".deploy-next button.danger").disabled`)
	b.Fill("Type web to confirm", "web")
	d.whileDeploying(t, "web", func() {
		b.Close()
		other.See("Deploy web…") // the open tab has taken the action over
	})
	other.SeeNo("Deploy web…")
	other.See("Deploy web: done")
	if now := d.me.instance("web"); now.Pack == before.Pack || !strings.Contains(d.me.must("manage", "disk", "ls", "web"), "aside") || now.Spec.Env["NOTE"] != "" {
		t.Errorf("after the release: %+v", now)
	}
	other.visit("apps/web/releases")
	other.Await("the image's name without its digest", `document.querySelector(".releases strong")?.textContent.endsWith("web:2")`)
	other.review("releases-of-images")
}

func (d deployTest) explainFailure(t *testing.T) {
	b := d.b
	b.startDeployment("deploy", "Container image", "Image", "web:1", "Name", "huge")
	b.Press("More options")
	b.Fill("Node labels", "disk=none")
	b.Press("Show the plan")
	b.Press("Deploy huge")
	b.See("The deployment of huge has failed", "form explain huge")
	b.See(d.me.instance("huge").Reason)
	b.review("deploy-failed")
	b.visit("apps")
	b.See("Bring a deleted app back")
	b.visit("deploy") // has the form again, with its values, and no result that may be out of date
	b.Await("the form", `browsertest.find("Name", "").value === "huge"`)
	b.Fill("Name", "")
	b.Fill("Node labels", "")
	d.me.must("rm", "huge", "--yes")
}

func (d deployTest) shipFolders(t *testing.T) {
	b := d.b
	d.write(t, "tool/Formfile", "NAME tool\nNOCOPY\nMEM lots\n")
	d.write(t, "api/Dockerfile", "FROM web:1\nCOPY page /www/page\n")
	d.write(t, "api/page", "hello\n")
	d.write(t, hostileText+"/Formfile", "")
	b.startDeployment("deploy", "Folder", "Replicas", "1")
	b.Choose("File", "tool/Formfile")
	b.See(hostileTextShown + "/Formfile")
	b.review("deploy-folder")
	b.Press("Show the plan")
	b.See("No plan could be made", "tool/Formfile:3:")
	d.write(t, "tool/Formfile", "NAME tool\nNOCOPY\nMEM 256M\nDISK 1G\nENTRYPOINT [\"sleep\", \"infinity\"]\n")
	b.Press("Plan again")
	command := d.shownCommand()
	b.Press("Deploy tool")
	b.See("tool is ready")
	d.requireSameResult(t, command, "", "tool")

	b.Press("Deploy something else")
	b.Press("Folder")
	b.Choose("File", "api/Dockerfile")
	b.Fill("Replicas", "1")
	b.Press("Show the plan")
	command = d.shownCommand()
	b.Press("Deploy api")
	b.See("api is ready")
	d.requireSameResult(t, command, "", "api")

	must(t, imagetest.Save(filepath.Join(d.dir, "saved.tar"), "saved:1", imagetest.Must(imagetest.Musl())))
	b.Press("Deploy something else")
	b.See("such as ./saved.tar")
	b.Fill("Image", "saved.tar")
	b.Fill("Replicas", "1")
	b.Press("Show the plan")
	command = d.shownCommand()
	b.Press("Deploy saved")
	b.See("saved is ready")
	d.requireSameResult(t, command, "", "saved")
	d.me.must("rm", "api", "tool", "saved", "--yes")
}

func (d deployTest) runProject(t *testing.T) {
	const services = "services:\n  db:\n    image: web:1\n    volumes: [rows:/data]\n    environment: [PASSWORD=$PASSWORD]\n" +
		"  front:\n    image: web:2\n    ports: ['8080']\n    depends_on: [db]\n"
	b := d.b
	d.write(t, "shop/.env", "PASSWORD=tulip-4712\n")
	d.write(t, "shop/compose.yaml", services+"    colour: blue\nvolumes:\n  rows:\n")
	b.startDeployment("deploy", "Compose file", "Public services", "front")
	b.Choose("File", "shop/compose.yaml")
	b.Press("Show the plan")
	b.See("No plan could be made", "shop/compose.yaml:10: error:")
	d.write(t, "shop/compose.yaml", services+"volumes:\n  rows:\n")
	b.Press("Plan again")
	b.See("shop-db new", "shop-front new", "Secret variables")
	b.review("deploy-plan-compose")
	if strings.Contains(b.Text(), "tulip") {
		t.Errorf("the plan shows a secret: %s", b.Text())
	}
	command := d.shownCommand()
	b.Press("Deploy shop")
	b.See("shop is ready")
	d.requireSameResult(t, command, "", "shop-db", "shop-front")

	// A machine without packs, base and .env changes nothing.
	d.write(t, "shop/.env", "")
	other := d.me
	other.extra = append(slices.Clone(other.extra), "XDG_DATA_HOME="+t.TempDir(), "XDG_CACHE_HOME="+t.TempDir())
	if out := other.must("up", "-d", "-f", filepath.Join(d.dir, "shop/compose.yaml")); strings.Count(out, "unchanged") != 2 {
		t.Errorf("form up on another machine: %s", out)
	}

	d.write(t, "shop/compose.yaml", "services:\n  front:\n    image: web:2\n")
	b.visit("deploy/shop-front")
	b.See("Present settings", "--project-name shop")
	b.Choose("File", "shop/compose.yaml")
	b.Press("Show the plan")
	b.See("service db is no longer in the file, but its instance shop-db remains")
	d.write(t, "shop/compose.yaml", services+"volumes:\n  rows:\n")

	// One changed service keeps the whole plan from being signed.
	b.startDeployment("deploy", "Compose file", "Private services", "front")
	b.Choose("File", "shop/compose.yaml")
	b.Press("Show the plan")
	b.See("shop-db no change", "shop-front update", "no longer public")
	d.me.must("manage", "update", "shop-db", "--env", "A=1", "--no-wait")
	b.Press("Deploy shop")
	b.See("The plan is out of date")
	if len(d.me.instance("shop-front").Public) == 0 {
		t.Error("a part of the stale plan was signed")
	}

	b.Press("Change the options")
	b.Choose("Action", "Take its services down")
	b.Press("Show the plan")
	b.See("shop-db stop, and keep its data", "shop-front is deleted")
	b.Fill("Type shop to confirm", "shop")
	b.Press("Take down shop")
	b.See("shop is down")
	if names, db := d.names(t), d.me.instance("shop-db"); slices.Contains(names, "shop-front") || db.Desired.Phase != "stopped" {
		t.Errorf("after form down: %v, and shop-db is %s", names, db.Desired.Phase)
	}

	b.startDeployment("deploy", "Compose file")
	b.Choose("File", "shop/compose.yaml")
	b.Choose("Action", "Take its services down")
	b.Press("Also delete the services that have data")
	b.Press("Show the plan")
	b.See("shop-db is deleted with its data")
	b.Fill("Type shop to confirm", "shop")
	b.Press("Take down shop")
	b.See("shop is down")
	if slices.Contains(d.names(t), "shop-db") {
		t.Error("shop-db is still there")
	}
}

// askBeforeBuilder uses a console on a machine that cannot build. Fake VMs cannot either, so it ends
// once the console has turned to the nodes.
func (d deployTest) askBeforeBuilder(t *testing.T) {
	me, b := d.me, d.b
	me.extra = append(slices.Clone(me.extra), packer.OnNodeVariable+"=1")
	d.write(t, "api/page", "changed\n")
	b.load(me.startConsole(t, d.dir).link)
	b.startDeployment("deploy", "Folder")
	b.Choose("File", "api/Dockerfile")
	b.Press("Show the plan")
	b.See("A node must build this")
	if names := d.names(t); !slices.Equal(names, []string{"web"}) {
		t.Errorf("before the user has agreed, the instances are %v", names)
	}
	b.Press("Build on a node")
	b.See("No plan could be made", "a node builds, because")
}
