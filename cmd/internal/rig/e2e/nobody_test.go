//go:build e2e

package e2e

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/rig"
)

// nobodyID is the user and group of nobody.
const nobodyID = 65534

// nobody returns the same owner as an unprivileged user on another machine, with a separate home,
// device and copy of form. If the test does not run as root, there are no privileges to drop.
func (f *fleet) nobody(t *testing.T, u user) user {
	n := u
	n.home = f.home() + "-nobody"
	n.form = filepath.Join(n.home, "form")
	n.extra = append(slices.Clone(u.extra), "HOME="+n.home, "XDG_RUNTIME_DIR="+filepath.Join(n.home, "run"))
	kit := filepath.Join(".config", "form")
	must(t, os.MkdirAll(filepath.Join(n.home, kit), 0o700))
	for from, to := range map[string]string{
		u.form: n.form,
		filepath.Join(u.home, kit, "config.toml"): filepath.Join(n.home, kit, "config.toml"),
		filepath.Join(u.home, kit, "key.age"):     filepath.Join(n.home, kit, "key.age"),
	} {
		if out, err := exec.Command("cp", "-p", from, to).CombinedOutput(); err != nil {
			t.Fatalf("cp: %v: %s", err, out)
		}
	}
	if os.Geteuid() != 0 {
		return n
	}
	id := strconv.Itoa(nobodyID)
	n.drop = []string{"setpriv", "--reuid=" + id, "--regid=" + id, "--clear-groups", "--no-new-privs", "--inh-caps=-all", "--ambient-caps=-all", "--bounding-set=-all"}
	if out, err := exec.Command("chown", "-R", id+":"+id, n.home).CombinedOutput(); err != nil {
		t.Fatalf("chown: %v: %s", err, out)
	}
	return n
}

// checkUnprivileged checks that the local processes of a mesh session have no privileges, and use
// no local daemon.
func (f *fleet) checkUnprivileged(t *testing.T, u user, to string) {
	cmd := u.command(t.Context(), u.form, "ssh", "--via", "mesh", to, "--", "cat")
	var talk strings.Builder
	cmd.Stderr = &talk
	in, err := cmd.StdinPipe()
	must(t, err)
	out, err := cmd.StdoutPipe()
	must(t, err)
	must(t, cmd.Start())
	if _, err := io.WriteString(in, "there\n"); err != nil {
		t.Error(err)
	}
	if line, err := bufio.NewReader(out).ReadString('\n'); err != nil || line != "there\n" {
		t.Errorf("the session echoed %q, %v", line, err)
	}
	// The session is up: form ssh, ssh, form proxy and the agent are running.
	own := f.findProcesses(u.home, "")
	programs := map[string]int{}
	for _, pid := range own {
		program, err := os.Readlink(fmt.Sprintf("/proc/%d/exe", pid))
		if err != nil {
			t.Error(err)
		}
		programs[filepath.Base(program)]++
		hasNoRights(t, pid, u)
	}
	if programs["form"] != 3 || programs["ssh"] != 1 {
		t.Errorf("the session's processes are %v, want 3 form and 1 ssh", programs)
	}
	if err := checkNoDaemon(own); err != nil {
		t.Error(err)
	}
	t.Logf("the unprivileged session's processes: %v", programs)
	if err := errors.Join(in.Close(), cmd.Wait()); err != nil {
		t.Errorf("the session failed: %v\n%s", err, &talk)
	}
}

// hasNoRights checks a process's user and capabilities, and that it has created no interface.
func hasNoRights(t *testing.T, pid int, u user) {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		t.Error(err)
	}
	id := strconv.Itoa(os.Geteuid())
	want := map[string]string{"CapInh": "0000000000000000", "CapPrm": "0000000000000000", "CapEff": "0000000000000000", "CapAmb": "0000000000000000"}
	if len(u.drop) > 0 { // otherwise they are those of any unprivileged user
		id = strconv.Itoa(nobodyID)
		want["CapBnd"], want["NoNewPrivs"], want["Groups"] = "0000000000000000", "1", ""
	}
	want["Uid"] = strings.Join([]string{id, id, id, id}, "\t")
	for line := range strings.Lines(string(b)) {
		key, value, _ := strings.Cut(line, ":")
		if w, ok := want[key]; ok && strings.TrimSpace(value) == w {
			delete(want, key)
		}
	}
	if len(want) > 0 {
		t.Errorf("the status of process %d lacks %v:\n%s", pid, want, b)
	}
	if rig.HasOpenFile(pid, "/dev/net/tun") {
		t.Errorf("process %d has /dev/net/tun open", pid)
	}
}

var pidOf = regexp.MustCompile(`pid=(\d+)`)

// checkNoDaemon fails if one of the processes has a unix socket connected to any other process.
func checkNoDaemon(own []int) error {
	out, err := exec.Command("ss", "-xpH").Output()
	if err != nil {
		return fmt.Errorf("ss: %w", err)
	}
	type socket struct {
		peer string
		pids []int
	}
	sockets := map[string]socket{} // by inode
	for line := range strings.Lines(string(out)) {
		// TYPE STATE RECV-Q SEND-Q PATH INODE PATH INODE USERS
		w := strings.Fields(line)
		if len(w) < 8 {
			return fmt.Errorf("ss says %q", line)
		}
		s := socket{peer: w[7]}
		for _, m := range pidOf.FindAllStringSubmatch(strings.Join(w[8:], " "), -1) {
			pid, err := strconv.Atoi(m[1])
			if err != nil {
				return err
			}
			s.pids = append(s.pids, pid)
		}
		sockets[w[5]] = s
	}
	mine := func(pid int) bool { return slices.Contains(own, pid) }
	within := 0
	for _, s := range sockets {
		if !slices.ContainsFunc(s.pids, mine) || s.peer == "0" {
			continue
		}
		if !slices.ContainsFunc(sockets[s.peer].pids, mine) {
			return fmt.Errorf("processes %v are served by %v\n%s", s.pids, sockets[s.peer].pids, out)
		}
		within++
	}
	if within == 0 {
		return fmt.Errorf("not even the agent is seen:\n%s", out)
	}
	return nil
}
