package gate

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/ownerstream"
	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

func newRareSite(t *testing.T, cfg rootnode.RunConfig) *site {
	testtier.NeedAll(t)
	t.Parallel()
	return newSite(t, cfg)
}

// markerTable is an ACPI table that writes to QEMU's debug port as soon as a kernel interprets it.
func markerTable() []byte {
	code := []byte("\x5b\x80DBGP\x01\x0a\xe9\x01" + "\x5b\x81\x0bDBGP\x01OUTB\x08" + "\x70\x0aAOUTB")
	table := slices.Concat([]byte("SSDT"), []byte{byte(36 + len(code)), 0, 0, 0, 2, 0}, []byte("TEST  MARKER  \x01\x00\x00\x00TEST\x01\x00\x00\x00"), code)
	for _, b := range slices.Clone(table) {
		table[9] -= b
	}
	return table
}

func TestHostGainsNothingBesideSystemd(t *testing.T) {
	cfg := serverPack(run.ConfidentialOn)
	cfg.Init = guestwire.InitSystemd
	s := newRareSite(t, cfg)
	l := s.honestLaunch(0)
	s.Must(os.WriteFile(s.path("aml"), markerTable(), 0o600))
	l.more = []string{
		"-acpitable", "file=" + s.path("aml"), "-debugcon", "file:" + s.path("debug"),
		"-smbios", "type=11,value=io.systemd.credential:planted=1", "-fw_cfg", "name=opt/io.systemd.credentials/offered,string=1",
	}

	// A stock command line shows that the table works, and that a guest with another one gets no key.
	stock := l
	stock.commandLine = strings.Replace(l.commandLine, " initcall_blacklist=acpi_init", "", 1)
	stock.node.Boot.CommandLine = stock.commandLine
	stock.table = stock.node.Boot.HashTable()
	q := s.start(stock)
	h := connectHost(s.World, q.port)
	if _, err := h.askOwner(h.endorse(stock.node), nil); err == nil || !strings.Contains(err.Error(), "measurement") {
		t.Errorf("the owner's answer to another command line: %v", err)
	}
	q.kill()
	if len(s.readFile(s.path("debug"))) == 0 {
		t.Error("the host's AML does not even run in a kernel that interprets it")
	}

	q, h = s.boot(l) // QEMU empties the debug file
	h.awaitStatus(guestwire.PhaseReady, "")
	h.expect(`grep -ac planted /sys/firmware/dmi/tables/DMI`, "1")
	h.expect(`cat /proc/1/comm; ls /run/credentials/@system 2>/dev/null; systemctl is-system-running`, "systemd\nrunning")
	if _, err := h.tryRun(`kill -9 $PPID; sleep 600`); err == nil {
		t.Error("the agent has survived")
	}
	h.waitUntil("the successor", func() bool {
		out, _ := h.tryRun(`tr '\0' ' ' </proc/$PPID/cmdline`)
		return out == "@form-guest successor"
	})
	if _, err := h.runAsHost("true"); err == nil {
		t.Error("the successor obeys the host")
	}
	checkOwnersPort(h)
	checkHostsKeyIsIgnored(h)
	if debug := s.readFile(s.path("debug")); len(debug) > 0 {
		t.Errorf("the kernel has run the host's AML: %q", debug)
	}
	_, _ = h.tryRun("poweroff") // the VM may end first
	q.awaitEnd("guest-shutdown")
	h.awaitStatus(guestwire.PhaseStopping, "")
}

// checkHostsKeyIsIgnored offers an SSH key as a node does to an ordinary guest. The owner's key shows that the
// search works.
func checkHostsKeyIsIgnored(h *hostSide) {
	h.Helper()
	hosts, owners := guestwire.NewHostKeySeed().Public(), guestwire.NewHostKeySeed().Public()
	search := func(key string) string { return `grep -rqsF '` + key + `' /run/formation/authorized_keys.d` }
	h.Change(func(spec *appspec.Spec) { spec.SSHKeys = []string{owners} })
	h.call(custody.Call{News: h.News()})
	h.expect(`for i in $(seq 300); do `+search(owners)+` && echo written && break; sleep 0.2; done`, "written")
	h.Must(h.conn.Authorize([]string{hosts}))
	h.Must(h.conn.SetTime(time.Unix(grantTime+1e6, 0))) // on the same stream, so the gate has read the key by then
	h.expect(fmt.Sprintf(`until [ $(date +%%s) -ge %d ]; do sleep 0.2; done; %s || echo absent`, int64(grantTime+1e6), search(hosts)), "absent")
}

func TestLockedImageShutsItsOwnerOut(t *testing.T) {
	cfg := serverPack(run.ConfidentialLocked)
	cfg.Image = "example"
	// The server starts only if the volume is noexec and follows links, the agent keeps no log, and no SSH server listens (ports 22 and 65022).
	cfg.Entrypoint = append([]string{"sh", "-c", `grep -q ' /data btrfs rw,nosuid,nodev,noexec' /proc/mounts && ln -s /proc /data/link && test -e /data/link/1 && ! test -e /run/formation/disk/log/app.log && ! grep -qE ':(0016|FDFE) ' /proc/net/tcp* && exec "$@"`, "sh"}, cfg.Entrypoint...)
	cfg.Expose = append([]rootnode.Port{{Port: 8079, Proto: "tcp", Public: true}}, cfg.Expose...) // the site, so that the others stay raw
	s := newRareSite(t, cfg)
	s.Change(func(spec *appspec.Spec) { spec.Expose = []string{"8079/tcp public", "8080/tcp public", "8081/tcp"} })
	q, h := s.boot(s.honestLaunch(0))
	if status := h.awaitStatus(guestwire.PhaseReady, ""); status.SSHHostKey != "" {
		t.Errorf("the status is %+v", status)
	}
	if _, err := h.openAs("owner", ownerstream.Request{Logs: &ownerstream.LogOptions{}}); err == nil {
		t.Error("the owner gets logs")
	}
	checkCard(q, h)
	s.Must(h.conn.Power(guestwire.Power{Reboot: true}))
	q.awaitEnd("guest-reset")
}

func TestServicesRunBehindTheGateAndEndWithIt(t *testing.T) {
	one := serverPack("")
	one.Image, one.Volumes = "example", nil
	cfg := rootnode.RunConfig{Expose: one.Expose, Services: []rootnode.Service{{Name: "web", Layers: []int{0}, Run: one}}}
	cfg.Confidential, cfg.Image, cfg.Project = run.ConfidentialOn, "example", "shop"
	s := newRareSite(t, cfg)
	q, h := s.boot(s.honestLaunch(0))
	h.waitUntil("the service", func() bool { return h.lastStatus().MeshKey != "" }) // so the agent takes commands
	// No node announces this guest, so its services start only after the wait for the mesh.
	h.awaitStatus(guestwire.PhaseReady, "")
	checkCard(q, h)
	checkOutgoingIPv6(q, h)
	checkOwnersPort(h)
	h.expect(`getent hosts db; getent hosts example.com`, forgedAddress)
	if q.card.seen.contains("query db.") {
		t.Error("the host was asked for db")
	}
	h.open(ownerstream.Request{Exec: &guestwire.ExecRequest{Env: []string{guestwire.MaintenanceEnv}, Argv: []string{
		"sh", "-c", `kill -9 $(grep -la '^@form-gate' /proc/[0-9]*/cmdline | cut -d/ -f3)`,
	}}})
	q.awaitEnd("guest-shutdown")
}

func TestOlderDiskWaitsForTheOwnerAndDamagedDataIsRefused(t *testing.T) {
	s := newRareSite(t, serverPack(run.ConfidentialOn))
	volumes, old := s.path(guestwire.VolumesSerial), s.path("old")
	q, h := s.boot(s.honestLaunch(0))
	h.awaitStatus(guestwire.PhaseReady, "")
	h.expect(`head -c 16M /dev/zero >/data/file; sync; echo done`, "done")
	before := s.readFile(volumes)
	h.expect(`head -c 4M /dev/zero >/data/second; echo kept >/data/small; sync; echo done`, "done")
	s.copyFile(volumes, old)
	h.expect(`echo later >/data/small; sync; echo done`, "done")
	q.stop(h)

	// Set back one sector in the middle of the longest run that the second file has changed.
	disk, length := s.readFile(old), 0
	for at := 0; at < len(disk); at += 4096 {
		length++
		if slices.Equal(disk[at:at+4096], before[at:at+4096]) {
			length = 0
		} else if length == 512 {
			copy(disk[at:at+4096], before[at:])
		}
	}
	s.Must(os.WriteFile(volumes, disk, 0o600))
	s.Must(os.Truncate(volumes, 2*diskBytes))
	q, h = s.boot(s.honestLaunch(0))
	h.awaitStatus(guestwire.PhaseStarting, "form secret sync app --accept-disk")
	s.Change(func(spec *appspec.Spec) { spec.Grant = custody.Rewind(spec.Grant, 0) })
	h.call(custody.Call{News: s.News()})
	if status := h.awaitStatus(guestwire.PhaseReady, ""); status.Volumes.Bytes <= diskBytes {
		t.Errorf("the volumes have not grown: %+v", status)
	}
	t.Logf("CPU time of a later boot: %s", q.cpuTime())
	h.expect(`cat /data/small; cat /data/second >/dev/null`, "kept\ncat: /data/second: Input/output error")
}

func TestGuestSurvivesFullAndTornDisksButNoChangedLayer(t *testing.T) {
	s := newRareSite(t, serverPack(run.ConfidentialOn))
	damage := func(file string, at int64) {
		f, err := os.OpenFile(file, os.O_WRONLY, 0)
		s.Must(err)
		_, err = f.WriteAt([]byte("some damaged bytes"), at)
		s.Must(errors.Join(err, f.Close()))
	}
	const fill = `for s in 64M 16M 4M 1M 64K; do while fallocate -l $s /filler$((i+=1)); do :; done; done; sync`
	q, h := s.boot(s.honestLaunch(0))
	h.awaitStatus(guestwire.PhaseReady, "")
	h.expect(`echo kept >/data/file; `+fill, "No space left")
	q.stop(h)

	damage(s.path(guestwire.VolumesSerial), 128<<10) // the first superblock
	q, h = s.boot(s.honestLaunch(0))
	h.waitUntil("the agent", func() bool { return h.lastStatus().MeshKey != "" || h.lastStatus().Phase == guestwire.PhaseFailed })
	t.Logf("with a full disk: %+v", h.lastStatus())
	h.expect(`rm /filler* && sync && head -c 8M /dev/zero >/new && cat /data/file`, "kept")
	if t.Failed() {
		h.expect("dmesg | grep -i btrfs | tail -n 60", "the kernel's log, for the failure above")
		return
	}
	// Small files use up the room for metadata too.
	h.expect(fill+`; mkdir /small; yes | split -a 5 -b 2000 - /small/; sync`, "No space left")
	q.stop(h)

	s.Must(os.Truncate(s.path(guestwire.DiskSerial), 2*diskBytes))
	l := s.honestLaunch(0)
	s.copyFile(l.disks[0][1], s.path("layer"))
	l.disks[0][1] = s.path("layer")
	q, h = s.boot(l)
	h.awaitStatus(guestwire.PhaseReady, "")
	damage(s.path("layer"), 8<<10)
	_, _ = h.tryRun(`echo 3 >/proc/sys/vm/drop_caches; cat /dev/dm-0 >/dev/null`) // the VM ends first
	q.awaitEnd("guest-reset")
}

func TestChangedLayerEndsTheBoot(t *testing.T) {
	s := newRareSite(t, serverPack(run.ConfidentialOn))
	l := s.honestLaunch(0)
	layer := s.readFile(l.disks[0][1])
	layer[9] ^= 1 // in the time of the image, which nothing else checks
	l.disks[0][1] = s.path("layer")
	s.Must(os.WriteFile(s.path("layer"), layer, 0o600))
	q, h := s.boot(l)
	h.awaitStatus(guestwire.PhaseFailed, "layer 0 is not the one that the owner signed")
	q.awaitEnd("guest-shutdown")
}
