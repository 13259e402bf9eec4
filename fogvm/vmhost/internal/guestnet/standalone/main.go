// Command standalone serves a guest's network without a VM, for benchmarks and profiles. Descriptor 3
// is the socket of the NIC. The command ends when that socket does.
//
//	standalone [-profile FILE] ALLOWED-NETWORK [EGRESS]
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"runtime/pprof"
	"syscall"

	"github.com/formthefog/formation/fogvm/vmhost/internal/guestnet"
	"github.com/formthefog/formation/internal/fence"
)

func main() {
	profile := flag.String("profile", "", "write a CPU profile to this file")
	flag.Parse()
	if err := serve(flag.Arg(0), *profile); err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) && !errors.Is(err, syscall.ECONNRESET) {
		fmt.Fprintln(os.Stderr, "standalone:", err)
		os.Exit(1)
	}
}

func serve(allowed, profile string) error {
	egress, err := netip.ParsePrefix(allowed)
	if err != nil {
		return err
	}
	nic, err := net.FileConn(os.NewFile(3, "nic"))
	if err != nil {
		return err
	}
	if profile != "" {
		out, err := os.Create(profile)
		if err != nil {
			return err
		}
		defer out.Close()
		if err := pprof.StartCPUProfile(out); err != nil {
			return err
		}
		defer pprof.StopCPUProfile()
	}
	list := new(guestnet.Fence)
	list.Set(fence.Egress(flag.Arg(1)))
	n, err := guestnet.NewNetwork(guestnet.Config{Fence: list, Egress: []netip.Prefix{egress}, Memory: 512 << 20, Logger: slog.Default()})
	if err != nil {
		return err
	}
	defer n.Close()
	return n.Serve(context.Background(), nic)
}
