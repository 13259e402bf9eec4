package gate

import (
	"bufio"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/attest/simulated"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/fogvm/confidential/custody/custodytest"
	"github.com/formthefog/formation/fogvm/confidential/verity"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

// baseVariable names the folder "confidential" that scripts/confidential-base.sh writes.
const baseVariable = "FORMATION_CONFIDENTIAL_FILES"

// site is an instance with the real confidential base, and the files of its host.
type site struct {
	*custodytest.World
	files, dir string
	base       rootnode.Base
	pack       rootnode.Root
	roots      custody.Roots
	lowers     []string
	marks      [][]byte
}

func (s *site) path(name string) string { return filepath.Join(s.dir, name) }

// newSite makes an instance of a pack without layers. For an image, the base's root is also the image.
func newSite(t *testing.T, cfg rootnode.RunConfig) *site {
	testtier.NeedAll(t) // TestE2EConfidentialLife boots such a guest for every change
	s := &site{files: testtier.NeedPrepared(t, baseVariable), dir: t.TempDir()}
	s.World = custodytest.New(t, run.ConfidentialOn)
	var described struct {
		rootnode.Base
		Author any `json:"author"` // as text
	}
	text, err := os.ReadFile(filepath.Join(s.files, "base.json"))
	s.Must(err)
	s.Must(json.Unmarshal(text, &described))
	s.base = described.Base
	s.base.Author = custodytest.PrivateKey("owner").Public().(ed25519.PublicKey)
	rawBase, baseID, err := s.base.Encode()
	s.Must(err)
	s.pack = rootnode.Root{Name: "app", Author: s.base.Author, Base: baseID, Run: cfg}
	s.lowers = []string{filepath.Join(s.files, "modules.sqfs"), filepath.Join(s.files, "rootfs.sqfs")}
	if cfg.Image != "" {
		s.pack.Layers, s.lowers = []rootnode.Entry{s.base.Rootfs}, append([]string{s.lowers[1]}, s.lowers...)
	}
	s.pack.Version = s.pack.FormatVersion()
	s.Must(s.pack.Validate())
	rawPack, packID, err := s.pack.Encode()
	s.Must(err)
	s.roots = custody.Roots{rawPack, rawBase}
	id, raws, err := s.Author.Create(appspec.Spec{
		Name: "app", Replicas: 2, Operators: []stmt.Key{custodytest.Key("n1")}, Grant: custody.NewGrant(grantTime, true),
		Pack: packID.String(),
	})
	s.Apply(raws, err)
	s.Instance = id
	s.Processor, err = simulated.New(simulated.Options{})
	s.Must(err)
	trees, err := os.Create(s.path(guestwire.TreesSerial))
	s.Must(err)
	s.Must(verity.WriteTrees(trees, s.lowers))
	s.Must(trees.Close())
	s.emptyDisk(guestwire.DiskSerial)
	s.emptyDisk(guestwire.VolumesSerial)
	return s
}

const diskBytes = 256 << 20

func (s *site) emptyDisk(serial string) {
	s.Must(os.WriteFile(s.path(serial), nil, 0o600))
	s.Must(os.Truncate(s.path(serial), diskBytes))
}

func (s *site) copyFile(from, to string) {
	s.Must(exec.Command("cp", "--sparse=always", "--no-preserve=mode", from, to).Run())
}

// launch is all that a host chooses about a VM.
type launch struct {
	node           custodytest.Host
	kernel, initrd string
	commandLine    string
	table          []byte      // nil: none
	disks          [][2]string // serial and file
	more           []string
}

func (s *site) honestLaunch(slot int) launch {
	spec := s.Spec()
	boot, err := custody.BootOf(&s.base, 1, true)
	s.Must(err)
	start := custody.Start{Network: s.Network, Launch: custody.ReplicaLaunch(s.State.View(), &spec, &s.pack, slot), Roots: s.roots}
	l := launch{
		node:   custodytest.Host{Node: "n1", Start: start, HostData: start.Launch.HostData(), Boot: boot, Processor: s.Processor},
		kernel: filepath.Join(s.files, "vmlinuz"), initrd: filepath.Join(s.files, "initramfs.cpio"), commandLine: boot.CommandLine, table: boot.HashTable(),
	}
	for i, file := range s.lowers {
		// The serial claims a toolbox, which must not matter.
		l.disks = append(l.disks, [2]string{guestwire.ToolboxSerialOf(i, fmt.Sprint(sha256.Sum256([]byte(file)))), file})
	}
	for _, serial := range []string{guestwire.TreesSerial, guestwire.DiskSerial, guestwire.VolumesSerial} {
		l.disks = append(l.disks, [2]string{serial, s.path(serial)})
	}
	return l
}

// qemu is a running VM.
type qemu struct {
	*site
	cmd    *exec.Cmd
	port   net.Conn
	card   *card
	reason chan string // of QEMU's end
}

func (s *site) start(l launch) *qemu {
	s.Helper()
	args := strings.Fields(`-nodefaults -no-user-config -no-reboot -display none -m 384M -smp 1
		-machine q35,usb=off,vmport=off,smbus=off,sata=off,graphics=off -accel tcg -cpu max,erms=off,fsrm=off,la57=off
		-device virtio-serial-pci,max_ports=2 -chardev socket,id=agent,fd=3 -device virtserialport,chardev=agent,name=` + guestwire.PortName + `
		-chardev socket,id=qmp,fd=4 -mon chardev=qmp,mode=control`)
	// QEMU before 10.2 edits the header of -kernel. The firmware prefers this file, which stays as it is.
	args = append(args, "-bios", filepath.Join(s.files, "firmware.fd"), "-kernel", l.kernel, "-fw_cfg", "name=etc/boot/kernel,file="+l.kernel,
		"-initrd", l.initrd, "-append", l.commandLine)
	if l.table != nil {
		s.Must(os.WriteFile(s.path("table"), l.table, 0o600))
		args = append(args, "-device", fmt.Sprintf("loader,file=%s,force-raw=on,addr=%#x", s.path("table"), s.base.Runtime.Firmware.Table))
	}
	if !l.node.Start.Launch.IsKeeper() {
		args = append(args, "-netdev", "socket,id=nic,fd=5", "-device", "virtio-net-pci,netdev=nic,romfile=,mac="+guestMAC.String())
	}
	for i, d := range l.disks {
		mode := "read-only=on"
		if d[0] == guestwire.DiskSerial || d[0] == guestwire.VolumesSerial {
			mode = "discard=unmap,cache.no-flush=on"
		}
		args = append(args, "-blockdev", fmt.Sprintf("driver=raw,node-name=d%d,%s,file.driver=file,file.locking=off,file.filename=%s", i, mode, d[1]),
			"-device", fmt.Sprintf("virtio-blk-pci,drive=d%d,serial=%s", i, d[0]))
	}
	q := &qemu{site: s, cmd: exec.CommandContext(s.Context(), "qemu-system-x86_64", append(args, l.more...)...), reason: make(chan string, 1)}
	var ours []net.Conn
	for range 3 {
		pair, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
		s.Must(err)
		near, far := os.NewFile(uintptr(pair[0]), "near"), os.NewFile(uintptr(pair[1]), "far")
		defer near.Close()
		defer far.Close()
		c, err := net.FileConn(near)
		s.Must(err)
		s.Cleanup(func() { c.Close() })
		ours, q.cmd.ExtraFiles = append(ours, c), append(q.cmd.ExtraFiles, far)
	}
	q.cmd.Stderr, q.cmd.SysProcAttr = os.Stderr, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	s.Must(q.cmd.Start())
	s.Cleanup(q.kill)
	q.port, q.card = ours[0], newCard(ours[2])
	go q.watchMonitor(ours[1])
	return q
}

func (q *qemu) watchMonitor(monitor net.Conn) {
	reason := "none"
	_, _ = io.WriteString(monitor, `{"execute":"qmp_capabilities"}`) // a failure shows as no reason
	for lines := bufio.NewScanner(monitor); lines.Scan(); {
		var e struct {
			Event string
			Data  struct{ Reason string }
		}
		if json.Unmarshal(lines.Bytes(), &e) == nil && e.Event == "SHUTDOWN" {
			reason = e.Data.Reason
		}
	}
	q.reason <- reason
}

func (q *qemu) kill() {
	_, _ = q.cmd.Process.Kill(), q.cmd.Wait() // it may have ended
}

// awaitEnd waits until QEMU ends by itself, and checks its reason.
func (q *qemu) awaitEnd(want string) {
	q.Helper()
	select {
	case got := <-q.reason:
		if got != want {
			q.Errorf("QEMU ended because of %s, want %s", got, want)
		}
	case <-time.After(patience):
		q.Fatal("QEMU does not end")
	}
	q.kill()
}

func (q *qemu) cpuTime() time.Duration {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", q.cmd.Process.Pid))
	q.Must(err)
	var user, system time.Duration
	_, err = fmt.Sscan(strings.Join(strings.Fields(string(text))[13:15], " "), &user, &system)
	q.Must(err)
	return (user + system) * 10 * time.Millisecond
}

// boot starts a VM, and has the owner give it its key.
func (s *site) boot(l launch) (*qemu, *hostSide) {
	s.Helper()
	q := s.start(l)
	h := connectHost(s.World, q.port)
	h.slot = l.node.Start.Launch.Slot
	s.Logf("CPU time until the gate's hello: %s", q.cpuTime())
	h.unlock(l.node, s.marks...)
	return q, h
}

// stop keeps a guest's marks, and ends it in order.
func (q *qemu) stop(h *hostSide) {
	q.Helper()
	if code, err := h.runAsHost(guestwire.SyncVolumesCommand()...); code != 0 || err != nil {
		q.Errorf("sync: code %d, %v", code, err)
	}
	q.marks = h.call(custody.Call{}).Marks
	q.Must(h.conn.Power(guestwire.Power{}))
	q.awaitEnd("guest-shutdown")
	h.awaitStatus(guestwire.PhaseStopping, "")
}
