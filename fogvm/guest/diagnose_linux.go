package guest

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/formthefog/formation/fogvm/guest/diagnose"
	"github.com/formthefog/formation/fogvm/guest/health"
	"github.com/formthefog/formation/fogvm/guest/process"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/codes"
)

// diagnoser inspects the VM to find out why the application fails or cannot be reached.
type diagnoser struct {
	memory *diagnose.MemoryWatch // nil: the kernel log is unreadable
	group  *process.Cgroup       // the application's; may be nil
	ports  []int                 // the EXPOSEd TCP ports
	sshPID func() int            // returns the SSH server's PID, or 0

	agentPorts []int       // ports on which the agent itself serves SSH
	served     atomic.Bool // checkAnyPort has succeeded in this boot

	cpu   time.Duration // the application's CPU time at cpuAt
	cpuAt time.Time
}

// measureLoad returns how many CPUs the application has used since the previous call.
func (d *diagnoser) measureLoad(now time.Time) float64 {
	took, passed := d.group.CPUTime()-d.cpu, now.Sub(d.cpuAt)
	d.cpu, d.cpuAt = d.cpu+took, now
	return float64(took) / float64(max(passed, 1))
}

// explainExit returns why a run of the application ended, with a fix, or "" if that is unknown.
func (d *diagnoser) explainExit(end runResult) (codes.Code, string) {
	if end.err != nil {
		if text := diagnose.ExplainStartFailure(end.cmd); text != "" {
			return codes.CouldNotStart, "entrypoint could not start: " + text
		}
		return "", ""
	}
	if text := d.explainOOMKill(end); text != "" {
		return codes.OutOfMemory, text
	}
	if end.code == 0 {
		return "", ""
	}
	const notExecutable, notFound = 126, 127
	neverRan := end.code == notExecutable || end.code == notFound
	if text := diagnose.ExplainScriptFailure(end.cmd); text != "" && (neverRan || strings.Contains(text, "line endings")) {
		return codes.CouldNotStart, "entrypoint could not start: " + text
	}
	total := uint64(0)
	if d.memory != nil {
		total = d.memory.Total
	}
	if text := diagnose.ExplainAllocationFailure(end.output, total); text != "" {
		return codes.OutOfMemory, text
	}
	output := strings.ToLower(end.output)
	if strings.Contains(output, "address already in use") || strings.Contains(output, "eaddrinuse") {
		return codes.PortInUse, d.explainPortConflict(output)
	}
	return "", ""
}

// explainOOMKill returns a reason if the kernel killed the run for lack of memory, or killed one of
// its children shortly before the run ended.
func (d *diagnoser) explainOOMKill(end runResult) string {
	if d.memory == nil {
		return ""
	}
	const killed, soon = 128 + 9, 10 * time.Second
	since := end.began
	if recently := time.Now().Add(-soon); end.code != killed && recently.After(since) {
		since = recently
	}
	return d.memory.AwaitKillSince(since)
}

// explainPortConflict names the program that uses a port that the application needs. output is the
// application's output in lower case.
func (d *diagnoser) explainPortConflict(output string) string {
	all, err := health.FindTCPListeners()
	if err != nil {
		return ""
	}
	for _, l := range all {
		port := int(l.At.Port())
		if !slices.Contains(d.ports, port) && !strings.Contains(output, ":"+strconv.Itoa(port)) && !strings.Contains(output, "port "+strconv.Itoa(port)) {
			continue
		}
		if port == 22 && slices.Contains(d.agentPorts, port) {
			return "port 22 is used by the VM's SSH server; EXPOSE 22 frees the port for the app"
		}
		if d.isSSH(l) {
			return describeSSHConflict(port)
		}
		if name := socketOwnerName(l.Inode); name != "" {
			return fmt.Sprintf("port %d is in use by %s, another program in the VM; make one of them listen on another port", port, name)
		}
	}
	return ""
}

func describeSSHConflict(port int) string {
	return fmt.Sprintf("port %d is used by the VM's SSH server; make the app listen on another port", port)
}

func (d *diagnoser) isSSH(l health.Listener) bool {
	if d.agentPorts != nil {
		return slices.Contains(d.agentPorts, int(l.At.Port()))
	}
	pid := d.sshPID()
	return pid != 0 && process.HasSocket(pid, l.Inode)
}

// checkPort returns an error unless clients outside the VM can reach the application on port.
func (d *diagnoser) checkPort(ctx context.Context, port int) error {
	all, err := health.FindTCPListeners()
	if err != nil {
		return health.AcceptsTCP(ctx, port)
	}
	return d.checkPortAmong(ctx, port, all)
}

func (d *diagnoser) checkPortAmong(ctx context.Context, port int, all []health.Listener) error {
	if err := health.CheckReachable(port, all, d.group.OwnsSocket); err != nil {
		return err
	}
	for _, l := range all {
		if int(l.At.Port()) != port || l.At.Addr().IsLoopback() {
			continue
		}
		if d.group != nil && d.isSSH(l) {
			return health.ForeignPortError{Text: describeSSHConflict(port)}
		}
		if !l.At.Addr().IsUnspecified() && l.At.Addr() != netip.MustParseAddr(guestwire.Address) {
			return health.DialOnce(ctx, l.At.String())
		}
	}
	return health.AcceptsTCP(ctx, port)
}

// explainLoopbackPort returns a reason if an exposed port is open on loopback only, or "". A
// HEALTHCHECK runs inside the VM, so it passes in that case.
func (d *diagnoser) explainLoopbackPort() string {
	all, err := health.FindTCPListeners()
	if err != nil {
		return ""
	}
	for _, port := range d.ports {
		if broken, ok := errors.AsType[health.LoopbackError](health.CheckReachable(port, all, d.group.OwnsSocket)); ok {
			return broken.Text
		}
	}
	return ""
}

// socketOwnerName returns the name of a program that has the socket open, or "".
func socketOwnerName(inode uint64) string {
	all, _ := filepath.Glob("/proc/[0-9]*") // fails only for a bad pattern
	for _, dir := range all {
		pid, err := strconv.Atoi(filepath.Base(dir))
		if err != nil || !process.HasSocket(pid, inode) {
			continue
		}
		name, err := os.ReadFile(filepath.Join(dir, "comm"))
		if err != nil {
			return ""
		}
		return strings.TrimSpace(string(name))
	}
	return ""
}
