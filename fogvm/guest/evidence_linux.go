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
)

// evidence is what the machine shows of its application, for statuses that name a
// cause.
type evidence struct {
	memory *memoryWatch // nil: the kernel's log cannot be read
	group  *group       // of the application; nil: it has none
	ports  []int        // EXPOSEd, of TCP
	sshd   func() int   // process of the machine's own SSH server; 0: it does not run

	agentPorts []int       // on which the agent itself serves SSH
	served     atomic.Bool // servesAny has succeeded in this boot

	cpu   time.Duration // what the application had taken of the processors
	cpuAt time.Time     // when that was so
}

// busy says whether the application has kept half a processor or more to itself since
// it was last asked.
func (v *evidence) busy(now time.Time) bool {
	took, passed := v.group.cpu()-v.cpu, now.Sub(v.cpuAt)
	v.cpu, v.cpuAt = v.cpu+took, now
	return took > passed/2
}

// why says what made a run of the application end, and what to do; "" when nothing
// here shows it.
func (v *evidence) why(end ending) string {
	if end.err != nil {
		if text := whyNotStarted(end.cmd); text != "" {
			return "entrypoint could not start: " + text
		}
		return ""
	}
	if text := v.outOfMemory(end); text != "" {
		return text
	}
	if end.code == 0 {
		return ""
	}
	const notExecutable, notFound = 126, 127
	if text := scriptFault(end.cmd); text != "" && (end.code == notExecutable || end.code == notFound || strings.Contains(text, "line ends")) {
		return "entrypoint could not start: " + text
	}
	total := uint64(0)
	if v.memory != nil {
		total = v.memory.total
	}
	if text := memoryRefused(end.output, total); text != "" {
		return text
	}
	said := strings.ToLower(end.output)
	if strings.Contains(said, "address already in use") || strings.Contains(said, "eaddrinuse") {
		return v.taken(said)
	}
	return ""
}

// outOfMemory is the kernel's word if a run ended by it, or soon after it ended one
// of the run's children.
func (v *evidence) outOfMemory(end ending) string {
	if v.memory == nil {
		return ""
	}
	const killed, soon = 128 + 9, 10 * time.Second
	since := end.began
	if recently := time.Now().Add(-soon); end.code != killed && recently.After(since) {
		since = recently
	}
	return v.memory.since(since)
}

// taken names who has a port that the application wants. said is what it said.
func (v *evidence) taken(said string) string {
	all, err := listeners()
	if err != nil {
		return ""
	}
	for _, l := range all {
		port := int(l.at.Port())
		if !slices.Contains(v.ports, port) && !strings.Contains(said, ":"+strconv.Itoa(port)) && !strings.Contains(said, "port "+strconv.Itoa(port)) {
			continue
		}
		if port == 22 && slices.Contains(v.agentPorts, port) {
			return "port 22 is the machine's own SSH server; EXPOSE 22 leaves the port to the app"
		}
		if v.isSSH(l) {
			return ownSSH(port)
		}
		if name := socketHolder(l.inode); name != "" {
			return fmt.Sprintf("port %d is taken by %s, which runs beside the app; have one of them listen on another port", port, name)
		}
	}
	return ""
}

func ownSSH(port int) string {
	return fmt.Sprintf("port %d is the machine's own SSH server; have the app listen on another port", port)
}

func (v *evidence) isSSH(l listener) bool {
	if v.agentPorts != nil {
		return slices.Contains(v.agentPorts, int(l.at.Port()))
	}
	pid := v.sshd()
	return pid != 0 && hasSocket(pid, l.inode)
}

// serves says whether others reach the application on a port: nil, or what is wrong.
func (v *evidence) serves(ctx context.Context, port int) error {
	all, err := listeners()
	if err != nil {
		return acceptsTCP(ctx, port)
	}
	return v.servesAmong(ctx, port, all)
}

func (v *evidence) servesAmong(ctx context.Context, port int, all []listener) error {
	if err := reachable(port, all, v.group.owns); err != nil {
		return err
	}
	for _, l := range all {
		if int(l.at.Port()) != port || l.at.Addr().IsLoopback() {
			continue
		}
		if v.group != nil && v.isSSH(l) {
			return foreign{ownSSH(port)}
		}
		if !l.at.Addr().IsUnspecified() && l.at.Addr() != netip.MustParseAddr(Address) {
			return dialOnce(ctx, l.at.String())
		}
	}
	return acceptsTCP(ctx, port)
}

// unreached says which exposed port only the machine itself reaches, for those whose
// HEALTHCHECK asks from inside and is content.
func (v *evidence) unreached() string {
	all, err := listeners()
	if err != nil {
		return ""
	}
	for _, port := range v.ports {
		var broken fault
		if errors.As(reachable(port, all, v.group.owns), &broken) {
			return broken.text
		}
	}
	return ""
}

// listeners are all TCP sockets that wait for connections.
func listeners() ([]listener, error) {
	var out []listener
	for _, table := range []string{"/proc/net/tcp", "/proc/net/tcp6"} {
		f, err := os.Open(table)
		if errors.Is(err, os.ErrNotExist) {
			continue // a kernel without IPv6
		}
		if err != nil {
			return nil, err
		}
		part, err := readListeners(f)
		if err := errors.Join(err, f.Close()); err != nil {
			return nil, err
		}
		out = append(out, part...)
	}
	return out, nil
}

// socketHolder is the name of a program that has a socket open; "" when it is gone.
func socketHolder(inode uint64) string {
	all, err := filepath.Glob("/proc/[0-9]*")
	if err != nil {
		return ""
	}
	for _, dir := range all {
		pid, err := strconv.Atoi(filepath.Base(dir))
		if err != nil || !hasSocket(pid, inode) {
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
