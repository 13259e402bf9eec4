package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/formthefog/formation/wg/wgtest"
)

const (
	// comparedRelease is the version that the figures under load are measured against.
	comparedRelease = "0381f0be"
	labDomain       = "bench.test"
	labIngress      = "127.0.0.1:80"

	idleApp = `NAME idle
MEM 512M
EXPOSE 8080 public
ENTRYPOINT ["perl", "-MIO::Socket::INET", "-e", "my $l = IO::Socket::INET->new(LocalPort => 8080, Listen => 9); 1 while $l->accept"]
`
)

// lab is three nodes with tapped VMs. The first is in the namespace here, and the others are there. The first two
// have an ingress.
type lab struct {
	*swarm
	here, there *wgtest.NetNS
	taps        *net.UnixListener
}

// usePrograms selects the programs of a released commit, or those of the checkout if commit is empty, and gives
// them a folder of their own.
func (e *env) usePrograms(ctx context.Context, commit string) error {
	e.Dir = filepath.Join(e.Dir, "lab"+commit)
	e.atEnd(func() error { return os.RemoveAll(e.Dir) })
	if commit == "" {
		return nil
	}
	build := exec.CommandContext(ctx, "scripts/released.sh", commit)
	build.Stderr = e.Log
	folder, err := build.Output()
	e.Bin = strings.TrimSpace(string(folder))
	return err
}

func withLab(ctx context.Context, outer *env, commit string, f func(context.Context, *lab) error) error {
	_, err := withCleanups(*outer, func(e *env) (_ any, err error) {
		if err := e.usePrograms(ctx, commit); err != nil {
			return nil, err
		}
		l := new(lab)
		if l.taps, err = listenForTaps(ctx, e); err != nil {
			return nil, err
		}
		if l.here, l.there, err = addLinkedNamespaces(ctx, e); err != nil {
			return nil, err
		}
		e.NetNS, e.Address = l.here, "0.0.0.0"
		far, flags := *e, []string{"--vm-templates", "off", "--allow-egress", guestNetOutside}
		far.NetNS = l.there
		ingress := []string{"--ingress", "--ingress-http", labIngress, "--ingress-https", "off", "--ingress-domain", labDomain}
		return nil, withSwarm(ctx, e, append(ingress, flags...), func(ctx context.Context, s *swarm) error {
			err := s.startNode(ctx, &far, 1)
			l.swarm, s.flags = s, flags
			if err == nil {
				err = s.startNode(ctx, &far, 2)
			}
			if err != nil {
				return err
			}
			return f(ctx, l)
		})
	})
	return err
}

// startVM ships an idle app to a node, and waits until it is ready. With a volume, the other nodes keep copies.
func (l *lab) startVM(ctx context.Context, name string, node int, withVolume bool) (*tappedVM, error) {
	formfile := idleApp + "REPLICATE off\n"
	if withVolume {
		formfile = idleApp + "VOLUME /data 4G\n"
	}
	pack, err := l.buildApp(ctx, formfile)
	if err != nil {
		return nil, err
	}
	id, err := l.ship(ctx, pack, name, "--on", l.nodes[node].Peer)
	if err != nil {
		return nil, err
	}
	vm, err := acceptTap(l.e, l.taps)
	if err != nil {
		return nil, err
	}
	status, err := l.nodes[node].vmStatus(id)
	vm.id, vm.shimPID = id, status.ShimPID
	if err != nil || !withVolume {
		return vm, err
	}
	if _, err := l.ship(ctx, pack, name, "--on", "any"); err != nil {
		return nil, err
	}
	return vm, errors.Join(l.nodes[node].awaitCopies(ctx, id, 2), l.awaitPack(ctx, pack))
}

// hostTime returns the processor time that all nodes and the shims of some VMs use during work.
func (s *swarm) hostTime(work func() error, vms ...*tappedVM) (sum time.Duration, err error) {
	var pids []int
	for _, n := range s.nodes {
		pids = append(pids, n.Process.Pid)
	}
	for _, vm := range vms {
		pids = append(pids, vm.shimPID)
	}
	each := make([]time.Duration, len(pids))
	add := func(sign time.Duration) (failures error) {
		for i, pid := range pids {
			used, err := cpuTime(pid)
			each[i], sum, failures = each[i]+sign*used, sum+sign*used, errors.Join(failures, err)
		}
		return failures
	}
	s.startProfiles()
	err = errors.Join(add(-1), work(), add(1))
	s.e.logf("processor time of the nodes, and then the shims: %v", each)
	return sum, err
}

// startProfiles profiles the next three seconds of each node, if profileEnv names a file.
func (s *swarm) startProfiles() {
	for i, n := range s.nodes {
		if path := os.Getenv(profileEnv); path != "" {
			go func() {
				profile, err := n.get(context.Background(), "/debug/pprof/profile?seconds=3")
				if err := errors.Join(err, os.WriteFile(fmt.Sprintf("%s.%s.n%d", path, filepath.Base(s.e.Dir), i), profile, 0o600)); err != nil {
					s.e.logf("profile: %v", err)
				}
			}()
		}
	}
}

type dialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

func dialIn(ns *wgtest.NetNS, from net.IP) dialFunc {
	return func(ctx context.Context, network, address string) (c net.Conn, err error) {
		err = ns.Do(func() (err error) {
			c, err = (&net.Dialer{LocalAddr: &net.TCPAddr{IP: from}}).DialContext(ctx, network, address)
			return err
		})
		return c, err
	}
}
