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

	"github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/fogvm/vmhost/internal/cgroup"
	"github.com/formthefog/formation/fogvm/vmhost/internal/disks"
	"github.com/formthefog/formation/fogvm/vmhost/internal/filecall"
	"github.com/formthefog/formation/fogvm/vmhost/internal/logged"
	"github.com/formthefog/formation/fogvm/vmhost/internal/vmspec"
	"github.com/formthefog/formation/internal/durable"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// testKeeper answers for a shim in this process.
func testKeeper(t testing.TB, dir string) *keeper {
	return &keeper{dir: dir, log: testLogger(t), logFiles: logged.SourceOf(dir), shimPID: os.Getpid()}
}

func TestKeeperGivesAShimOnlyWhatItsVMNeeds(t *testing.T) {
	vms := t.TempDir()
	dir, other := filepath.Join(vms, "web-0"), filepath.Join(vms, "other-0", diskFile)
	for _, path := range []string{filepath.Join(dir, diskFile), filepath.Join(dir, specFile), disks.DiskPaths(dir)[logged.Volumes], other} {
		must(t, errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte("{}"), 0o600)))
	}
	plain, copied, arriving := testKeeper(t, dir), testKeeper(t, dir), testKeeper(t, dir)
	copied.spec.Rule = new(copyrules.Rule)
	arriving.spec.Arrival, arriving.arrives = new(vmspec.Arrival), true
	useLog := func(op, path string) keeperRequest {
		return keeperRequest{Op: askUseLogFiles, Log: logged.SourceRequest{Op: op, Path: path}}
	}
	copyTo := func(op keeperOp, name string) keeperRequest {
		return keeperRequest{Op: op, Bytes: 1 << 20, Copies: [2]copyFile{{Name: name}}}
	}
	found, _, err := copied.answer(useLog("files", ""))
	must(t, errors.Join(err, os.MkdirAll(found.Log.Files.Dir, 0o700)))
	root := found.Log.Files.Disks[logged.Root]
	for _, c := range []struct {
		what    string
		keeper  *keeper
		request keeperRequest
		allowed bool
	}{
		{"its log", plain, keeperRequest{Op: askOpenLog, Name: appLog}, true},
		{"its definition", plain, keeperRequest{Op: askOpenLog, Name: specFile}, false},
		{"another VM's log", plain, keeperRequest{Op: askOpenLog, Name: "../other-0/" + appLog}, false},
		{"any file of the host", plain, keeperRequest{Op: askOpenHostFile, Name: other}, false},
		{"a log of disks that have none", plain, useLog("files", ""), false},
		{"the log before its arrival", arriving, useLog("files", ""), false},
		{"a copied disk without the lock", copied, useLog("open", root), false},
		{"the lock", copied, useLog("lock", ""), true},
		{"a copied disk", copied, useLog("open", root), true},
		{"another VM's disk", copied, useLog("open", other), false},
		{"a note beside the log", copied, useLog("open", filepath.Join(filepath.Dir(root), "copy.json")), false},
		{"a sync of another folder", copied, useLog("sync-dir", vms), false},
		{"the end of the lock", copied, useLog("unlock", ""), true},
		{"a smaller disk, which stays as it is", plain, keeperRequest{Op: askGrowDisk, Bytes: 1}, true},
		{"volumes that it does not have", plain, keeperRequest{Op: askGrowDisk, Disk: logged.Volumes, Bytes: 9}, false},
		{"a third disk", plain, keeperRequest{Op: askGrowDisk, Disk: 2}, false},
		{"a copy", plain, copyTo(askCreateCopies, ".copy-system"), true},
		{"a note about the volumes", plain, copyTo(askCreateCopies, "volumes.json"), false},
		{"the removal of the volumes", plain, copyTo(askRemoveCopies, diskFile), false},
		{"a copy before its arrival", arriving, copyTo(askCreateCopies, ".copy"), false},
		{"a run directory without an arrival", plain, keeperRequest{Op: askAdoptRunDir}, false},
		{"a template that it does not have", plain, keeperRequest{Op: askLaunchVM, FromTemplate: true}, false},
		{"something unknown", plain, keeperRequest{Op: "other"}, false},
	} {
		_, files, err := c.keeper.answer(c.request)
		filecall.CloseFiles(files)
		if c.allowed && err != nil || !c.allowed && (!errors.Is(err, fs.ErrPermission) || len(files) > 0) {
			t.Errorf("the shim asks for %s, and gets %d files: %v", c.what, len(files), err)
		}
	}
	for _, path := range disks.DiskPaths(dir) {
		if data, err := os.ReadFile(path); string(data) != "{}" {
			t.Errorf("%s has %q: %v", path, data, err)
		}
	}
}

func TestShimCannotChooseWhichProcessesTheManagerKills(t *testing.T) {
	k := testKeeper(t, t.TempDir())
	k.spec.VM.ID = "web-0"
	for _, claimed := range []int{0, 12345} {
		var saved savedState
		must(t, errors.Join(k.saveStatus(Status{ID: "other-0", PID: claimed, ShimPID: claimed}), durable.ReadJSON(k.pathOf(stateFile), &saved)))
		if saved.ID != "web-0" || saved.PID != 0 || saved.ShimPID != k.shimPID || saved.KeeperPID != os.Getpid() {
			t.Errorf("the state is %+v", saved)
		}
	}
}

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
	var state savedState
	var spec vmspec.Spec
	must(t, errors.Join(durable.ReadJSON(filepath.Join(dir, stateFile), &state), durable.ReadJSON(filepath.Join(dir, specFile), &spec)))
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
		if log, err := os.ReadFile(filepath.Join(dir, shimLog)); err == nil && !strings.Contains(string(log), "cgroup") { // cgroups are best effort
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
func checkWhoReadsQEMU(t *testing.T, state savedState, dir string) {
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
		if info, err := os.Stat(target); err == nil && info.IsDir() || filepath.Base(target) == specFile || filepath.Base(target) == "cgroup.procs" {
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
