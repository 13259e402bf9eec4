//go:build e2e && linux

package servers

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/internal/testing/imagetest"
	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// make test-servers runs this test alone, because each server needs a whole core.
func TestServersWithKVM(t *testing.T) {
	testtier.NeedAll(t)
	for suite := range strings.FieldsSeq(requireEnv(t, "FORMATION_SUITES")) {
		t.Run(suite, func(t *testing.T) {
			f := newFleet(t)
			f.one, f.two = f.newEmulated("one", suite), f.newEmulated("two", suite)
			play(t, []step{
				{"the four steps lead to a site", f.shipSite},
				{"the VM is confined with the node", f.checkConfinement},
				{"a guest that fills its memory and writes is not killed", f.fillMemory},
				{"an upgrade from bac285a6 keeps a VM running", f.upgradeOldNode},
				{"the guest moves live", f.moveLive},
				{"a standby takes over with every row", f.cutHoldersPower},
				{"the app returns with KVM after three reboots", f.rebootThrice},
			})
		})
	}
}

type step struct {
	shows string
	run   func()
}

func play(t *testing.T, steps []step) {
	began := time.Now()
	for _, s := range steps {
		s.run()
		t.Logf("after %s: %s", time.Since(began).Round(time.Second), s.shows)
	}
}

// fleet is a user with up to two emulated servers.
type fleet struct {
	user
	one, two           *emulated
	acme, plainPackage string
}

func newFleet(t *testing.T) *fleet {
	l := newLab(t)
	f := &fleet{lab: l, home: l.path("me"), form: l.path("me/bin/form"), acme: l.startInternet()}
	must(t, imagetest.Save(l.path("shop.tar"), "shop:1", imagetest.Must(imagetest.Musl())))
	l.sh(fmt.Sprintf("sh %q/install.sh --dir %q", requireEnv(t, "FORMATION_RELEASE"), filepath.Dir(f.form)))
	f.withKit()
	return f
}

// add demands KVM, because a new node would take so slow a boot for a broken KVM.
func (f *fleet) add(s *emulated, flags ...string) (talk string) {
	s.awaitBoot("")
	return f.expect(0, append([]string{"node", "add", "root@" + s.name, "--set", "accel=kvm", "--set", "no-portmap=true", "--set", "ingress-acme=" + f.acme}, flags...)).talk
}

// addPlain adds a server that is not emulated, and has no KVM.
func (f *fleet) addPlain(name string, flags ...string) *server {
	s := f.newServer(name)
	if f.plainPackage == "" {
		f.plainPackage = f.buildPackage("1")
	}
	f.must(append([]string{"node", "add", "root@" + name, "--package", f.plainPackage, "--set", "no-portmap=true", "--set", "vm-templates=off", "--set", "ingress-acme=" + f.acme}, flags...)...)
	return s
}

// awaitAddress returns the mesh address of an app's first replica. A guest can be ready before it has joined the mesh.
func (f *fleet) awaitAddress(app string) string {
	var first api.Replica
	testwait.UntilNil(f.t, patience(f.t), "the address of "+app, func() error {
		if first = decode[api.Instance](f.user, "inspect", app).Replicas[0]; first.Address == nil {
			return fmt.Errorf("the replica is %+v", first)
		}
		return nil
	})
	return *first.Address
}

func (f *fleet) inShop(script string) string {
	return f.must("exec", "shop", "--", "sh", "-ec", script)
}

func (f *fleet) shipSite() {
	f.add(f.one)
	f.shipShop(f.one.ip, "--memory", "256M", "--wait")
	f.awaitShop()
	f.one.requireKVM()
	f.t.Log(f.one.sh("uname -r; qemu-system-x86_64 --version | head -n 1"), f.inShop("echo 0 >/data/rows; sync; uname -r"))
	f.must("checkpoint", "create", "shop")
}

func (f *fleet) checkConfinement() {
	group := f.one.sh("cut -d : -f 3 /proc/" + f.one.requireKVM() + "/cgroup")
	open := f.one.sh("echo $$ >/sys/fs/cgroup" + group + "/cgroup.procs; for d in kvm vda; do [ ! -w /dev/$d ] || echo $d; done")
	if !strings.Contains(group, "/system-formation.slice/") || open != "kvm" {
		f.t.Errorf("the VM runs in %s, and may open %q", group, open)
	}
	f.one.sh("resolvectl domain form0 | grep formation; ip -details link show form0 | grep wireguard")
}

func (f *fleet) fillMemory() {
	before := f.one.requireKVM()
	// The page cache fills the guest. With half of its limit, the cgroup fills after fewer writes.
	f.one.sh("cd /sys/fs/cgroup$(cut -d : -f 3 /proc/" + before + "/cgroup); echo $(($(cat memory.max) / 2)) >memory.max")
	f.inShop("dd if=/dev/zero of=/data/large bs=1M count=300 conv=fsync; rm /data/large; sync; fstrim /data")
	f.t.Log(f.one.sh("cd /sys/fs/cgroup$(cut -d : -f 3 /proc/" + before + "/cgroup); grep . memory.{max,peak,events}; grep -qx 'oom_kill 0' memory.events"))
}

func (f *fleet) upgradeOldNode() {
	build := exec.Command("bash", "-ec", `. scripts/env.sh; bin=$(scripts/released.sh bac285a6); mkdir "$0"; git archive bac285a6 | tar -C "$0" -x
		FORMATION_CACHE=$CACHE SOURCE_DATE_EPOCH=1 "$0/scripts/package/build.sh" "$bin" "$0" 0; cp "$bin/form" "$0/form"`, f.path("old"))
	build.Dir = "../../../../.."
	if out, err := build.CombinedOutput(); err != nil {
		f.t.Fatalf("%v: %s", err, out)
	}
	f.add(f.two, "--package", f.path("old/formation_0_amd64.deb"))
	released := f.user // today's form signs no release for that node
	released.form = f.path("old/form")
	released.must("ship", f.path("shop.tar"), "--name", "old", "--memory", "256M", "--on", "two", "--replicas", "1", "--wait")
	before := f.two.requireKVM()
	f.expect(0, []string{"node", "upgrade"}, "two: upgrade formation from 0")
	f.must("exec", "old", "--", "true")
	if f.two.requireKVM() != before {
		f.t.Error("the upgrade has restarted the VM")
	}
	f.must("rm", "--yes", "old")
}

func (f *fleet) moveLive() {
	f.addPlain("three", "--witness")
	f.awaitCopies("shop", 1)
	const readBoot = "cat /proc/sys/kernel/random/boot_id"
	boot := f.inShop(readBoot)
	moved := f.expect(0, []string{"move", "shop", "--to", "two", "--wait"})
	f.two.requireKVM()
	if f.inShop(readBoot) != boot {
		f.t.Errorf("the guest has restarted:\n%s\n%s", moved.talk, f.two.sh("tail -n 200 /var/lib/formd/vms/*/console.log"))
	}
}

func (f *fleet) awaitShopOnOne() {
	f.awaitShop()
	f.must("wait", "shop")
	f.one.requireKVM()
	if rows := strings.Fields(f.inShop("cat /data/rows")); len(rows) != 21 {
		f.t.Errorf("want the rows 0 to 20: %s", rows)
	}
}

func (f *fleet) cutHoldersPower() {
	testwait.Until(f.t, patience(f.t), "a standby and the witness's vote", func() bool {
		p := decode[api.Instance](f.user, "inspect", "shop").Protection[0]
		return p.Automatic && p.InStep > 0
	})
	f.inShop("for row in $(seq 20); do echo $row >>/data/rows; sync /data/rows; done")
	f.two.cutPower()
	f.awaitShopOnOne()
}

func (f *fleet) rebootThrice() {
	f.one.sh("sed -i /^accel/d /etc/formd/formd.toml")
	for range 3 {
		boot := f.one.awaitBoot("")
		f.one.sh("systemd-run --quiet --on-active=1 systemctl reboot")
		f.one.awaitBoot(boot)
		f.awaitShopOnOne()
	}
}
