package keeperwire

import (
	"os"
	"os/signal"
	"runtime"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
)

// The descriptors that a keeper inherits from the Manager.
const (
	// ReadyFD takes one line for the Manager: "ok", or an error. The keeper passes it on to the shim.
	ReadyFD = 3
	// The template, if vmspec.Spec.Template is true.
	KeeperMemoryFD  = 4
	KeeperDevicesFD = 5
)

// TakeReadyPipe returns nil if no parent waits for the result of the start-up.
func TakeReadyPipe() *os.File {
	var st unix.Stat_t
	if err := unix.Fstat(ReadyFD, &st); err != nil || st.Mode&unix.S_IFMT != unix.S_IFIFO {
		return nil
	}
	return os.NewFile(ReadyFD, "ready")
}

// ReportStartup sends the result of the start-up to the Manager, and returns problem. ready may be nil.
func ReportStartup(ready *os.File, problem error) error {
	defer ready.Close()
	line := "ok\n"
	if problem != nil {
		line = problem.Error() + "\n"
	}
	// If the Manager has died, the next one finds the shim by its socket.
	_, _ = ready.WriteString(line)
	return problem
}

// ShimEnvironment leaves formd's variables out, because they may hold a password or a ticket.
func ShimEnvironment(role string, vm vmspec.VM) []string {
	env := []string{ShimVariable + "=" + role, "GOMAXPROCS=" + strconv.Itoa(min(runtime.NumCPU(), vm.VCPU+1))} // the cgroup's limit
	for _, name := range []string{"TZ", "LD_LIBRARY_PATH", "GODEBUG", "GOTRACEBACK", "GORACE"} {
		if value, isSet := os.LookupEnv(name); isSet {
			env = append(env, name+"="+value)
		}
	}
	return env
}

// ShimVariable is set in the environment of a shim, whose standard input has the vmspec.Spec.
const ShimVariable = "FORMATION_SHIM"

func FirstStatus(s vmspec.Spec, shimPID int) vmspec.Status {
	return vmspec.Status{ID: s.VM.ID, Incarnation: s.VM.Incarnation, Restart: s.VM.Restart, Phase: vmspec.Launching, Accel: s.Accel, ShimPID: shimPID}
}

func NotifyOfStopSignals() chan os.Signal {
	signals := make(chan os.Signal, 4)
	signal.Notify(signals, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGINT)
	return signals
}

// TemplateRole is the value of ShimVariable for such a shim.
const TemplateRole = "template"

const BootedReport = "booted\n"

// TemplateTask is the standard input of a template's shim.
type TemplateTask struct {
	Spec    vmspec.Spec        `json:"spec"`
	Load    *guestwire.Preload `json:"load,omitempty"`
	Sockets int                `json:"sockets"`
}
