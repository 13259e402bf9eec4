package main

import (
	"bufio"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/wg/wgtest"
)

const (
	guestNetRounds = 5
	guestNetWarmUp = 300 * time.Millisecond
	guestNetWindow = 1500 * time.Millisecond
	// guestNetOutside is the network between the host and the server.
	guestNetOutside = "192.0.2.0/24"
	// untunedCommit has the guests' network with frames of 1,500 bytes.
	untunedCommit = "0d866a1c"
	// profileEnv names a file for a CPU profile of our stack.
	profileEnv = "FORMATION_PROFILE"
)

// guestStack is a user-mode network.
type guestStack struct {
	name string
	mtu  int      // of its guests
	argv []string // serves the NIC's socket at descriptor 3; nil: QEMU's own user network
}

func passtStack(flags ...string) guestStack {
	return guestStack{"passt", 65520, append([]string{"passt", "--foreground", "--quiet", "--fd", "3", "--ipv4-only",
		"--address", guestwire.Address, "--netmask", "24", "--gateway", guestwire.Gateway, "--no-map-gw"}, flags...)}
}

// measureGuestNet measures one TCP connection through each stack, in each direction. An emulated guest
// would be slower than any of them. So the guest is the host's kernel in a network namespace, and this
// program carries the frames between its tap device and the stack.
func measureGuestNet(ctx context.Context, e *env) (map[string]float64, error) {
	ours, untuned := filepath.Join(e.Dir, "ours"), filepath.Join(e.Dir, "untuned")
	stacks := []guestStack{
		{"ours", guestwire.MTU, []string{ours, "-profile", os.Getenv(profileEnv), guestNetOutside, guestNetOutside + ",example.test"}},
		{"unfenced", guestwire.MTU, []string{ours, guestNetOutside}},
		passtStack(),
		{"untuned", 1500, []string{untuned, guestNetOutside}},
		{"slirp", 1500, nil},
	}
	stacks = slices.DeleteFunc(stacks, func(s guestStack) bool {
		return s.name != "ours" && !e.Wanted.MatchString("guest-net-send-"+s.name+"-ratio") && !e.Wanted.MatchString("guest-net-receive-"+s.name+"-ratio")
	})
	err := runIn(ctx, ".", "go", "build", "-o", ours, "./fogvm/vmhost/internal/guestnet/standalone")
	if err == nil && slices.ContainsFunc(stacks, func(s guestStack) bool { return s.name == "untuned" }) {
		err = buildUntuned(ctx, e, untuned)
	}
	if err != nil {
		return nil, err
	}
	ratios := map[string][]float64{}
	for range guestNetRounds {
		var our guestRates
		for i, s := range stacks {
			got, err := withCleanups(*e, func(e *env) (guestRates, error) { return s.measure(ctx, e) })
			if err != nil {
				return nil, fmt.Errorf("%s: %w", s.name, err)
			}
			if i == 0 {
				our = got
				continue
			}
			for name, ratio := range map[string]float64{"send-": our.send / got.send, "receive-": our.receive / got.receive} {
				name = "guest-net-" + name + s.name + "-ratio"
				ratios[name] = append(ratios[name], ratio)
			}
		}
	}
	out := map[string]float64{}
	for name, all := range ratios {
		out[name] = median(all)
	}
	return out, nil
}

func runIn(ctx context.Context, dir string, argv ...string) error {
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Dir = dir
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%v: %w: %s", argv, err, out)
	}
	return nil
}

// untunedMain is the command standalone for untunedCommit.
const untunedMain = `package main

import ("context"; "log"; "log/slog"; "net"; "net/netip"; "os"; "github.com/formthefog/formation/fogvm/internal/guestnet")

func main() {
	nic, err := net.FileConn(os.NewFile(3, "nic"))
	if err != nil { log.Fatal(err) }
	n, err := guestnet.NewNetwork([]netip.Prefix{netip.MustParsePrefix(os.Args[1])}, slog.Default())
	if err != nil { log.Fatal(err) }
	n.Serve(context.Background(), nic)
}
`

// buildUntuned needs the checkout's history.
func buildUntuned(ctx context.Context, e *env, program string) error {
	tree, archive := filepath.Join(e.Dir, "tree"), filepath.Join(e.Dir, "tree.tar")
	main := filepath.Join(tree, "fogvm", "untuned")
	if err := runIn(ctx, ".", "git", "archive", "-o", archive, untunedCommit); err != nil {
		return err
	}
	if err := errors.Join(os.MkdirAll(main, 0o700), os.WriteFile(filepath.Join(main, "main.go"), []byte(untunedMain), 0o600),
		runIn(ctx, tree, "tar", "-xf", archive)); err != nil {
		return err
	}
	return runIn(ctx, main, "go", "build", "-o", program, ".")
}

// guestRates are the bytes per second that the guest sends and receives.
type guestRates struct{ send, receive float64 }

func (s guestStack) measure(ctx context.Context, e *env) (r guestRates, err error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	vm, vmErr := addNamespace(ctx, e)
	host, server, err := addLinkedNamespaces(ctx, e)
	if err := cmp.Or(vmErr, err); err != nil {
		return r, err
	}
	if _, err := host.Output(ctx, "ip", "route", "add", "default", "via", "192.0.2.2"); err != nil { // passt needs one
		return r, err
	}
	tap, err := openGuestTap(ctx, vm, s.mtu)
	if err != nil {
		return r, err
	}
	defer tap.Close()
	stop, err := s.start(ctx, e, host, tap)
	if err != nil {
		return r, err
	}
	defer func() {
		cpu := stop()
		if err == nil {
			e.logf("guest-net %s: sends %.0f Mbit/s, receives %.0f Mbit/s, and needs %.2f s of processor time per GB", s.name, r.send*8/1e6, r.receive*8/1e6,
				cpu.Seconds()/((r.send+r.receive)*(guestNetWarmUp+guestNetWindow).Seconds()/1e9))
		}
	}()
	for _, rate := range []*float64{&r.send, &r.receive} {
		from, to, err := connectNamespaces(ctx, vm, server, "192.0.2.2:5201")
		if err != nil {
			return r, err
		}
		if rate == &r.receive {
			from, to = to, from
		}
		if *rate, err = streamRate(from, to, guestNetWarmUp, guestNetWindow); err != nil {
			return r, err
		}
	}
	return r, nil
}

// openGuestTap gives the namespace a NIC like a guest's, and returns its other end.
func openGuestTap(ctx context.Context, vm *wgtest.NetNS, mtu int) (tap *os.File, err error) {
	err = vm.Do(func() error {
		request, err := unix.NewIfreq("eth0")
		if err != nil {
			return err
		}
		fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
		if err != nil {
			return err
		}
		defer func() { tap = os.NewFile(uintptr(fd), "tap") }() // Go can poll it only once it has a device
		request.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI)
		return unix.IoctlIfreq(fd, unix.TUNSETIFF, request)
	})
	if err == nil {
		_, err = vm.Output(ctx, "sh", "-ec", `ip link set eth0 address 5a:94:ef:e4:0c:ee mtu $0 up; ip address add $1/24 dev eth0; ip route add default via $2`,
			strconv.Itoa(mtu), guestwire.Address, guestwire.Gateway)
	}
	if err != nil && tap != nil {
		tap.Close()
	}
	return tap, err
}

// start connects the tap device to the stack, which runs in the host's namespace until stop. stop
// returns the processor time of the stack.
func (s guestStack) start(ctx context.Context, e *env, host *wgtest.NetNS, tap *os.File) (stop func() time.Duration, err error) {
	if s.argv == nil {
		qemu := host.Command(ctx, "qemu-system-x86_64", "-machine", "none", "-nodefaults", "-display", "none",
			"-netdev", "tap,id=guest,fd=3", "-netdev", "user,id=stack,net="+guestwire.Subnet+",host="+guestwire.Gateway,
			"-netdev", "hubport,id=a,hubid=0,netdev=guest", "-netdev", "hubport,id=b,hubid=0,netdev=stack")
		qemu.ExtraFiles = []*os.File{tap}
		return func() time.Duration { return endProcess(qemu, 0) }, qemu.Start()
	}
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err == nil {
		err = unix.SetNonblock(pair[0], true) // passt needs its end to block
	}
	if err == nil && s.name == "passt" { // it drops frames when its socket is full, and then stalls for seconds
		err = unix.SetsockoptInt(pair[1], unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, 32<<20)
	}
	if err != nil {
		return nil, err
	}
	nic, stackEnd := os.NewFile(uintptr(pair[0]), "nic"), os.NewFile(uintptr(pair[1]), "stack")
	defer stackEnd.Close()
	stack := host.Command(ctx, s.argv...)
	stack.ExtraFiles = []*os.File{stackEnd}
	if s.name != "passt" { // passt complains if there is no syslog
		stack.Stderr = e.Log
	}
	if err := stack.Start(); err != nil {
		return nil, errors.Join(err, nic.Close())
	}
	go carryFromGuest(nic, tap)
	go carryToGuest(tap, nic)
	return func() time.Duration {
		nic.Close()
		return endProcess(stack, time.Second) // ours first writes its profile
	}, nil
}

// endProcess kills a process unless it ends within patience, and returns its processor time.
func endProcess(cmd *exec.Cmd, patience time.Duration) time.Duration {
	defer time.AfterFunc(patience, func() { _ = cmd.Process.Kill() }).Stop() // it may have ended
	_ = cmd.Wait()                                                           // it is ended on purpose
	return cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
}

// carryFromGuest frames packets as QEMU does, until either file is closed.
func carryFromGuest(nic io.Writer, tap io.Reader) {
	for buf := make([]byte, 128<<10); ; {
		n, err := tap.Read(buf[4:])
		binary.BigEndian.PutUint32(buf, uint32(n))
		if err != nil {
			return
		}
		if _, err := nic.Write(buf[:4+n]); err != nil {
			return
		}
	}
}

// carryToGuest reads as much at once as QEMU does.
func carryToGuest(tap io.Writer, nic io.Reader) {
	for frames := bufio.NewReaderSize(nic, 68<<10); ; {
		prefix, err := frames.Peek(4)
		if err != nil {
			return
		}
		frame, err := frames.Peek(4 + int(binary.BigEndian.Uint32(prefix)))
		if err != nil {
			return
		}
		_, _ = tap.Write(frame[4:])       // a network may lose a frame
		_, _ = frames.Discard(len(frame)) // these bytes are in the buffer
	}
}

// streamRate returns the bytes per second that arrive after a warm-up. It closes both connections.
func streamRate(from, to net.Conn, warmUp, window time.Duration) (float64, error) {
	defer from.Close()
	defer to.Close()
	go func() {
		for buf, err := make([]byte, 128<<10), error(nil); err == nil; {
			_, err = from.Write(buf)
		}
	}()
	buf, total := make([]byte, 128<<10), 0
	for _, phase := range []time.Duration{warmUp, window} {
		err := to.SetReadDeadline(time.Now().Add(phase))
		for total = 0; err == nil; {
			var n int
			n, err = to.Read(buf)
			total += n
		}
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			return 0, err
		}
	}
	if total == 0 {
		return 0, errors.New("nothing arrived")
	}
	return float64(total) / window.Seconds(), nil
}
