//go:build e2e && linux

package servers

import (
	"fmt"
	"path/filepath"
	"strings"

	"github.com/formthefog/formation/internal/testing/testwait"
)

// emulated is a whole server in QEMU, with its own kernel. QEMU emulates virtualisation too, so it has /dev/kvm. Its
// only card is on the lab's network.
type emulated struct {
	lab             *lab
	name, ip, image string
	number          int
}

func (l *lab) newEmulated(name, image string) *emulated {
	l.servers++
	s := &emulated{l, name, fmt.Sprintf("192.168.90.%d", 1+l.servers), filepath.Join(requireEnv(l.t, "FORMATION_SERVERS"), image), l.servers}
	l.appendFile("ssh_config", fmt.Sprintf("Host %s\n  HostName %s\n  KexAlgorithms curve25519-sha256\n", name, s.ip))
	l.appendFile(name+".network", fmt.Sprintf("[Match]\nName=eth0\n[Network]\nAddress=%s/24\nDNS=%s\nGateway=%[2]s\nIPv6AcceptRA=no\n", s.ip, laptopIP))
	l.sh(fmt.Sprintf(`cd %q; name=%s
		cp --sparse=always %q/disk $name.disk && chmod 644 $name.network
		printf 'write %%s %%s\n' $name.network /etc/systemd/network/lab.network key.pub /root/.ssh/authorized_keys \
			host_key /etc/ssh/ssh_host_ed25519_key acme.crt /etc/ssl/certs/acme.pem | debugfs -w -f - $name.disk
		ip tuntap add dev $name mode tap && ip link set dev $name master br0 up`, l.dir, name, s.image))
	l.t.Cleanup(func() {
		if l.t.Failed() {
			console, _ := l.try("tail " + l.path(name+".console"))
			log, _ := s.try("journalctl --no-pager -u formd -o cat -n 40; tail -n 8 /var/lib/formd/vms/*/{shim,console}.log")
			l.t.Logf("%s:\n%s\n%s", name, console, log)
		}
	})
	s.powerOn()
	return s
}

// powerOn returns at once. With random addresses, QEMU would translate the C library anew for each process.
func (s *emulated) powerOn() {
	// QEMU before 8.0 emulates cmpxchg16b wrongly, which can crash the kernels of the server and of its guests.
	board, console := "x86_64 -machine q35 -cpu EPYC,+svm,+npt,-cx16,check=off", "ttyS0"
	if strings.HasSuffix(s.image, "-arm64") { // the core and the interrupt controller of a Raspberry Pi 4
		board, console = "aarch64 -machine virt,virtualization=on,gic-version=2 -cpu cortex-a72", "ttyAMA0"
	}
	s.lab.sh(fmt.Sprintf(`cd %q; name=%s image=%q
		qemu-system-%s -nodefaults -display none -daemonize -pidfile $name.pid -serial file:$name.console \
			-accel tcg -m 3G -kernel "$image/kernel" -initrd "$image/initrd" \
			-append "root=/dev/vda console=%s quiet net.ifnames=0 norandmaps cryptomgr.notests mitigations=off tsc=reliable no_timer_check \
				systemd.ssh_auto=no systemd.default_timeout_start_sec=600 systemd.hostname=$name" \
			-drive file=$name.disk,format=raw,if=virtio,cache=unsafe -device virtio-rng-pci \
			-netdev tap,id=lab,ifname=$name,script=no,downscript=no -device virtio-net-pci,netdev=lab,mac=52:54:00:00:00:%02x,romfile=`,
		s.lab.dir, s.name, s.image, board, console, s.number))
}

// cutPower loses the server's page cache, but no write that has reached its disk.
func (s *emulated) cutPower() {
	s.lab.sh(fmt.Sprintf("kill -KILL $(cat %q)", s.lab.path(s.name+".pid")))
}

func (s *emulated) try(script string) (string, error) {
	return s.lab.try(fmt.Sprintf("ssh -T -o ConnectTimeout=20 -o ServerAliveInterval=30 -F %q root@%s bash -eu <<'SCRIPT'\n%s\nSCRIPT", s.lab.path("ssh_config"), s.name, script))
}

func (s *emulated) sh(script string) string {
	s.lab.t.Helper()
	out, err := s.try(script)
	if err != nil {
		s.lab.t.Fatalf("on %s, %s: %v\n%s", s.name, script, err, out)
	}
	return out
}

// awaitBoot returns the ID of a boot other than former.
func (s *emulated) awaitBoot(former string) (id string) {
	testwait.UntilNil(s.lab.t, patience(s.lab.t), "a boot of "+s.name, func() error {
		out, err := s.try("systemctl is-system-running --wait >/dev/null || true; cat /proc/sys/kernel/random/boot_id")
		if id = out[strings.LastIndex(out, "\n")+1:]; err != nil || id == former { // a login may print a notice first
			return fmt.Errorf("%s: %v", out, err)
		}
		return nil
	})
	return id
}

// requireKVM returns the process ID of the server's only VM.
func (s *emulated) requireKVM() string {
	s.lab.t.Helper()
	pid := s.sh("pgrep ^qemu-system")
	if !strings.Contains(s.sh("ls -l /proc/"+pid+"/fd"), "kvm-vcpu") {
		s.lab.t.Fatalf("the guest on %s does not use KVM", s.name)
	}
	return pid
}
