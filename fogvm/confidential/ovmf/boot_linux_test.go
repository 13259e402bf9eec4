package ovmf

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/confidential/attest"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// marker returns an EFI program that writes a letter to QEMU's debug port, and fails.
func marker(letter byte, subsystem uint32) []byte {
	pe := make([]byte, 0x2000)
	for at, value := range map[int]uint32{
		0: 'M' | 'Z'<<8, 0x3c: 0x40, 0x40: 'P' | 'E'<<8, 0x44: 0x18664, 0x54: 0x2200f0, 0x58: 0x20b, 0x68: 0x1000, 0x78: 0x1000, 0x7c: 0x1000,
		0x90: 0x2000, 0x94: 0x1000, 0x9c: subsystem, 0xc4: 16, 0x150: 0x1000, 0x154: 0x1000, 0x158: 0x1000, 0x15c: 0x1000, 0x16c: 0x60000020,
	} {
		le.PutUint32(pe[at:], value)
	}
	copy(pe[0x1000:], []byte{0xb0, letter, 0xe6, 0xe9, 0x48, 0xb8, 1, 0, 0, 0, 0, 0, 0, 0x80, 0xc3})
	return pe
}

func optionROM(driver []byte) []byte {
	rom := append(make([]byte, 512), driver...)
	blocks := uint32(len(rom) / 512)
	for at, value := range map[int]uint32{0: 0xaa55 | blocks<<16, 4: 0xef1, 8: 0x8664000b, 0x14: 512 << 16, 0x18: 0x20, 0x24: 0x51b36, 0x28: 24 << 16, 0x30: blocks, 0x34: 0x8003} {
		le.PutUint32(rom[at:], value)
	}
	copy(rom[0x20:], "PCIR")
	return rom
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// The measured kernel writes K. As it then fails, the firmware goes on to all else that it would boot.
var measured, unmeasured = marker('K', 10), marker('X', 10)

// offer is what a host gives to the firmware, in place of the honest files. An empty one is left out.
type offer map[string][]byte

// boot returns the letters that programs wrote, until the one given or the end of the CPU time.
func boot(t *testing.T, image []byte, changes offer, until string, limit time.Duration) (string, time.Duration) {
	dir := t.TempDir()
	write := func(name string, data []byte) string {
		path := filepath.Join(dir, name)
		must(0, os.MkdirAll(filepath.Dir(path), 0o700))
		must(0, os.WriteFile(path, data, 0o600))
		return path
	}
	b := attest.Boot{Kernel: sha256.Sum256(measured), Initramfs: sha256.Sum256([]byte("initramfs")), CommandLine: "quiet"}
	files := offer{"kernel": measured, "initrd": []byte("initramfs"), "cmdline": []byte("quiet\x00"), "table": b.HashTable()}
	for name, data := range changes {
		files[name] = data
	}
	args := append(strings.Fields("-nodefaults -no-user-config -display none -m 128M -machine q35,sata=off -accel tcg -cpu max"),
		"-bios", write("firmware", image), "-debugcon", "file:"+write("debug", nil))
	for name, data := range files {
		switch {
		case len(data) == 0:
		case name == "table":
			args = append(args, "-device", fmt.Sprintf("loader,file=%s,force-raw=on,addr=%#x", write(name, data), must(attest.ParseFirmware(image)).Table))
		case name == "rom":
			args = append(args, "-device", "pci-testdev,romfile="+write(name, data))
		case name == "disk":
			write("disk/EFI/BOOT/BOOTX64.EFI", data)
			args = append(args, "-drive", "if=virtio,format=raw,readonly=on,file=fat:"+filepath.Join(dir, name))
		default:
			args = append(args, "-fw_cfg", "name=etc/boot/"+name+",file="+write(name, data))
		}
	}
	cmd := exec.CommandContext(t.Context(), "qemu-system-x86_64", args...)
	var complaints strings.Builder
	cmd.Stderr, cmd.SysProcAttr = &complaints, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	must(0, cmd.Start())
	defer func() { _, _ = cmd.Process.Kill(), cmd.Wait() }()
	for tick := time.Tick(20 * time.Millisecond); ; <-tick {
		stat := strings.Fields(string(must(os.ReadFile(fmt.Sprintf("/proc/%d/stat", cmd.Process.Pid)))))
		if stat[2] == "Z" {
			t.Fatalf("QEMU has ended: %v: %s", cmd.Wait(), &complaints)
		}
		var user, system time.Duration
		must(fmt.Sscan(strings.Join(stat[13:15], " "), &user, &system))
		used, letters := (user+system)*10*time.Millisecond, string(must(os.ReadFile(filepath.Join(dir, "debug"))))
		if strings.Contains(letters, until) || used > limit {
			return letters, used
		}
	}
}

// With FORMATION_STOCK_FIRMWARE, the path of Debian's OVMF.amdsev.fd, the test hardens that file, and also
// shows that the offers work without the hardening.
func TestFirmwareBootsOnlyWhatTheTableNames(t *testing.T) {
	testtier.NeedAll(t)
	stock, files := os.Getenv("FORMATION_STOCK_FIRMWARE"), os.Getenv("FORMATION_CONFIDENTIAL_FILES")
	if stock == "" && files == "" {
		t.Skip("make test-all runs this test; or set FORMATION_CONFIDENTIAL_FILES, see scripts/confidential-base.sh")
	}
	original := must(os.ReadFile(cmp.Or(stock, filepath.Join(files, "firmware.fd"))))
	image := original
	if stock != "" {
		image = must(Harden(original))
	}
	must(0, Check(image))
	letters, honest := boot(t, image, nil, "K", 20*time.Second)
	t.Logf("CPU time until the kernel: %s", honest)
	if letters != "K" {
		t.Fatalf("an honest boot wrote %q", letters)
	}
	for _, c := range []struct {
		name      string
		offer     offer
		want      string
		stockRuns bool
	}{
		{"shim", offer{"shim": unmeasured}, "K", true},
		{"option ROM", offer{"rom": optionROM(marker('X', 11))}, "K", true},
		{"default boot file", offer{`EFI\BOOT\BOOTX64.EFI`: unmeasured, "disk": unmeasured}, "K", true},
		{"disk and no kernel", offer{"disk": unmeasured, "kernel": nil, "table": nil}, "", true},
		{"other kernel", offer{"kernel": unmeasured}, "", false},
		{"other initramfs", offer{"initrd": []byte("other")}, "", false},
		{"other command line", offer{"cmdline": []byte("quiet x\x00")}, "", false},
		{"no initramfs", offer{"initrd": nil}, "", false},
		{"no command line", offer{"cmdline": nil}, "", false},
		{"no table", offer{"table": nil}, "", false},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			if got, _ := boot(t, image, c.offer, "X", 2*honest); got != c.want {
				t.Errorf("programs wrote %q, want %q", got, c.want)
			}
			if stock != "" && c.stockRuns {
				if got, _ := boot(t, original, c.offer, "X", 6*honest); !slices.Contains([]byte(got), 'X') {
					t.Errorf("without the hardening, programs wrote only %q", got)
				}
			}
		})
	}
}
