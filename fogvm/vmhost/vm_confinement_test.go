package vmhost

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/vmhost/internal/cgroup"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/durable"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// descriptorsOf returns the targets of a process's descriptors, such as socket:[123].
func descriptorsOf(t *testing.T, pid int) (targets []string) {
	links, err := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid))
	must(t, err)
	for _, link := range links {
		if target, err := os.Readlink(link); err == nil { // otherwise it was just closed
			targets = append(targets, target)
		}
	}
	return targets
}

// checkConfinement reads in /proc how the processes of a running VM are confined.
func checkConfinement(t *testing.T, dir string) {
	t.Helper()
	var state rundir.SavedState
	var spec vmspec.Spec
	must(t, errors.Join(durable.ReadJSON(filepath.Join(dir, rundir.StateFile), &state), durable.ReadJSON(filepath.Join(dir, rundir.SpecFile), &spec)))
	uid := os.Geteuid()
	if uid == 0 {
		if uid = int(spec.UID); uid < firstVMUser {
			t.Errorf("the VM's user is %d", uid)
		}
		checkWhoReadsQEMU(t, state, dir)
	}
	const none = ":\t0000000000000000\n"
	for name, pid := range map[string]int{"QEMU": state.PID, "the shim": state.ShimPID} {
		threads, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*", pid))
		if err != nil || len(threads) == 0 {
			t.Fatalf("%s has no threads: %v", name, err)
		}
		want := []string{"Uid:" + strings.Repeat("\t"+strconv.Itoa(uid), 4) + "\n", "CapPrm" + none, "CapEff" + none, "CapAmb" + none, "NoNewPrivs:\t1\n", "Seccomp:\t2\n"}
		if log, err := os.ReadFile(filepath.Join(dir, rundir.ShimLog)); err == nil && !strings.Contains(string(log), "cgroup") { // cgroups are best effort
			want = append(want, "/formation-"+cgroup.NameOf(spec, dir)+"\n")
		}
		for _, thread := range threads {
			status, err := os.ReadFile(filepath.Join(thread, "status"))
			groups, groupsErr := os.ReadFile(filepath.Join(thread, "cgroup"))
			for _, line := range want {
				if err == nil && groupsErr == nil && !strings.Contains(string(status)+string(groups), line) { // a thread may end meanwhile
					t.Errorf("%s, a thread of %s, lacks %q", thread, name, line)
				}
			}
		}
		t.Logf("all %d threads of %s have %q", len(threads), name, want)
	}
}

// checkWhoReadsQEMU shows that the shim has the other end of each of QEMU's sockets, and that the keeper
// has no end. It needs root.
func checkWhoReadsQEMU(t *testing.T, state rundir.SavedState, dir string) {
	t.Helper()
	shim := descriptorsOf(t, state.ShimPID)
	testwait.UntilNil(t, 10*time.Second, "the shim alone has the other ends of QEMU's sockets", func() error { // a busy host's list has gaps
		privileged, peers := append(descriptorsOf(t, state.KeeperPID), descriptorsOf(t, os.Getpid())...), unixSocketPeers(t)
		sockets := slices.DeleteFunc(descriptorsOf(t, state.PID), func(target string) bool { return !strings.HasPrefix(target, "socket:") })
		for _, socket := range sockets {
			if peer := peers[socket]; !slices.Contains(shim, peer) || slices.Contains(privileged, peer) {
				return fmt.Errorf("%s leads to %q", socket, peer)
			}
		}
		if len(sockets) < 5 {
			return fmt.Errorf("QEMU has only %d sockets", len(sockets))
		}
		return nil
	})
	for _, target := range shim {
		if info, err := os.Stat(target); err == nil && info.IsDir() || filepath.Base(target) == rundir.SpecFile || filepath.Base(target) == "cgroup.procs" {
			t.Errorf("the shim has %s open", target)
		}
	}
	must(t, filepath.WalkDir(dir, func(path string, _ fs.DirEntry, _ error) error {
		var st unix.Stat_t
		if unix.Lstat(path, &st) == nil && (st.Uid != 0 || st.Mode&0o022 != 0) {
			t.Errorf("%s belongs to user %d, with mode %o", path, st.Uid, st.Mode)
		}
		return nil
	}))
}

// unixSocketPeers maps each connected unix socket to its other end.
func unixSocketPeers(t *testing.T) map[string]string {
	out, err := exec.Command("ss", "-xnH").Output()
	must(t, err)
	peers := map[string]string{}
	for line := range strings.Lines(string(out)) {
		if fields := strings.Fields(line); len(fields) == 8 { // the inodes follow the two addresses
			peers["socket:["+fields[5]+"]"] = "socket:[" + fields[7] + "]"
		}
	}
	return peers
}
